// The full-screen viewer for the links in #list that have data-large (a picture) or data-video.
// Each of these addresses in a link adds a button: data-download, data-share, data-details, data-delete, and
// data-favourite (with data-starred if it is one). A deletion removes the link's row or [data-tile], or else the link.
// The caption shows data-date and data-folder. A Live Photo has data-live (its video), data-live-name and data-item.
(() => {
  "use strict";
  const LARGE_PIXELS = 2048, CONTROLS_PIXELS = 72, VIEWED = "#list a:is([data-large], [data-video])";
  const ICONS = new URL("icons.svg", document.currentScript.src);
  const PARTIAL = ".pages, #older-photos, #newest-photos, .years [aria-current]";  // signs that the page has only a part of the list
  const {_, locale} = window.i18n;
  const DAY = new Intl.DateTimeFormat(locale, {dateStyle: "long", timeZone: "UTC"});  // a camera's date has no time zone
  const make = (tag, values) => Object.assign(document.createElement(tag), values);

  // The addresses are copied, because htmx may use the same element for another file later.
  function slideOf(link) {
    const slide = {...link.dataset, link, alt: link.dataset.name ?? link.textContent, isStarred: "starred" in link.dataset};
    if (slide.video) return {...slide, type: "video"};
    const {naturalWidth, naturalHeight, currentSrc} = link.querySelector("img") ?? {};
    const [width, height] = naturalWidth ? [naturalWidth, naturalHeight] : [4, 3];
    const scale = LARGE_PIXELS / Math.max(width, height);
    return {...slide, src: slide.large, msrc: naturalWidth ? currentSrc : undefined, width: width * scale, height: height * scale};
  }

  function adviceFor(slide) {
    const advice = make("p", {textContent: _("This browser cannot play this video. Download it, and open it in a video player such as VLC.")});
    if (slide.download) advice.append(make("a", {className: "button", href: slide.live ? `${slide.live}?download` : slide.download, download: "", textContent: _("Download the video")}));
    return advice;
  }

  // A video is loaded only while it is the current slide.
  function addVideos(viewer) {
    const videoOf = (content) => content.element?.querySelector("video");
    viewer.on("contentLoad", (event) => {
      const {content} = event;
      if (!content.data.video) return;
      event.preventDefault();
      const frame = content.element = make("div", {className: "pswp__content pswp__video"});
      frame.append(make("video", {
        controls: true, playsInline: true, autoplay: true, ariaLabel: content.data.alt,
        onerror: () => frame.replaceChildren(adviceFor(content.data)),
        // Without the codec of the picture, such as HEVC, Chromium plays the sound and reports no error.
        onloadedmetadata: ({target}) => target.videoWidth || frame.replaceChildren(adviceFor(content.data), target),
      }));
    });
    viewer.on("contentActivate", ({content}) => videoOf(content)?.setAttribute("src", content.data.video));
    for (const name of ["contentDeactivate", "contentDestroy"]) {
      viewer.on(name, ({content}) => {
        videoOf(content)?.removeAttribute("src");
        videoOf(content)?.load();
      });
    }
    viewer.on("pointerDown", (event) => {  // seeking is not a swipe
      const {target, clientY} = event.originalEvent;
      if (target.matches("video") && clientY > target.getBoundingClientRect().bottom - CONTROLS_PIXELS) event.preventDefault();
    });
    viewer.addFilter("preventPointerEvent", (prevents, {target}) => prevents && !target.matches?.("video"));
  }

  // --- actions -----------------------------------------------------------------------------------------

  // Sends a form, and returns the address and the note of the next page. Throws an error with a text for the user.
  async function post(url, fields, redirect = "follow") {
    const answer = await fetch(url, {method: "POST", body: new URLSearchParams(fields), redirect}).catch(() => null);
    const text = await answer?.text(), page = new DOMParser().parseFromString(text ?? "", "text/html");
    if (answer?.ok || answer?.type === "opaqueredirect") return {next: answer.url, note: page.querySelector(".done p")?.textContent};
    const reason = answer?.headers.get("content-type")?.startsWith("text/plain") ? text : page.querySelector(".message")?.textContent;
    throw new Error(reason || _("The server does not answer now. Try again."));
  }

  const say = (viewer, ...parts) => viewer.element.querySelector(".pswp__note").replaceChildren(...parts);

  // After a swipe, PhotoSwipe changes currSlide only at the end of its animation, when the new slide is long visible.
  const settle = (viewer) => viewer.currIndex === viewer.potentialIndex || viewer.goTo(viewer.potentialIndex);

  // One change at a time, so that a repeated click is not sent twice.
  async function change(viewer, action) {
    if (viewer.element.ariaBusy) return;
    viewer.element.ariaBusy = "true";
    await action(viewer, viewer.currSlide.data).catch((error) => say(viewer, error.message));
    viewer.element.ariaBusy = null;
    document.dispatchEvent(new Event("list:changed"));
  }

  async function star(viewer, slide) {
    await post(slide.favourite, {on: slide.isStarred ? 0 : 1}, "manual");
    slide.isStarred = slide.link.toggleAttribute("data-starred", !slide.isStarred);
    viewer.dispatch("change");
  }

  // PhotoSwipe caches slides by their position.
  function reload(viewer, from) {
    for (let index = from; index <= viewer.getNumItems(); index++) viewer.refreshSlideContent(index);
  }

  async function remove(viewer, slide) {
    const {next, note: result} = await post(slide.delete, slide.live ? {do: "delete-selected", item: slide.item, videos: 1} : {do: "delete"});
    const query = new URL(next).searchParams;
    if (slide.live && query.get("count") !== "2") throw new Error(query.has("undo")
      ? _("Only one of the two files of this Live Photo was still here. It was moved to the trash.") : result);
    const slides = viewer.options.dataSource, at = slides.indexOf(slide);
    const tile = slide.link.closest("tr, [data-tile]") ?? slide.link, gap = new Comment();
    if (slide.link.dataset.delete === slide.delete) tile.replaceWith(gap);
    const told = !slide.live ? _("“%(name)s” was moved to the trash.", {name: slide.alt})
      : _("“%(name)s” and its video “%(video)s” were moved to the trash.", {name: slide.alt, video: slide.liveName});
    if (viewer.isDestroying || slides.length === 1) {
      if (slide.live) document.querySelector("#main").prepend(make("p", {className: "note", role: "status", textContent: told}));
      return viewer.close();
    }
    settle(viewer);
    if (viewer.currIndex > at || viewer.currIndex === slides.length - 1) viewer.prev();
    slides.splice(at, 1);
    reload(viewer, at);

    async function undo() {
      const {note} = await post(next, {do: "undo", what: query.get("undo")});
      gap.replaceWith(tile);
      if (viewer.isDestroying) return;
      settle(viewer);
      slides.splice(at, 0, slide);
      reload(viewer, at);
      viewer.goTo(at);
      viewer.element.focus();
      say(viewer, note);
    }
    const button = make("button", {textContent: _("Undo"), onclick: () => change(viewer, undo)});
    say(viewer, told, button);
  }

  function offerVideo(viewer, {live, liveName}) {
    if (!live) return;
    const link = make("a", {className: "button", href: `${live}?download`, download: "", textContent: _("Download the video")});
    say(viewer, _("The video of this Live Photo is a file of its own, “%(video)s”.", {video: liveName}), link);
  }

  // Changes between a Live Photo and its video.
  function play(viewer) {
    const slide = viewer.currSlide.data;
    Object.assign(slide, slide.video ? {video: undefined, type: undefined} : {video: slide.live, type: "video"});
    viewer.refreshSlideContent(viewer.currIndex);
  }

  function caption(element, {alt, date, folder}) {
    element.replaceChildren(alt);
    if (date) element.append(make("small", {textContent: `${DAY.format(new Date(date))} · ${folder}`}));
  }

  // Through htmx, so that uploads continue.
  function leaveFor(viewer, url) {
    viewer.on("destroy", () => {
      const link = document.querySelector("#main").appendChild(make("a", {href: url, hidden: true}));
      htmx.process(link);
      if (location.hash === "#picture") addEventListener("hashchange", () => link.click(), {once: true});
      else link.click();
    });
    viewer.close();
  }

  function addControls(viewer) {
    const follow = (update) => (element) => viewer.on("change", () => update(element, viewer.currSlide.data));
    const button = (name, icon, title, onClick, update) => viewer.ui.registerElement({
      name, title, order: 8, isButton: true, tagName: onClick ? "button" : "a",
      onClick(event) {
        settle(viewer);
        if (viewer.currSlide.data[name]) onClick?.(event);
        if (name === "download") offerVideo(viewer, viewer.currSlide.data);
      },
      html: `<svg class="action" aria-hidden="true"><use href="${ICONS}#${icon}"/></svg>`,
      onInit: follow((element, slide) => {
        element.hidden = !slide[name];
        update?.(element, slide);
      }),
    });
    button("live", "play", _("Play the Live Photo"), () => play(viewer), (element, slide) => { element.ariaPressed = Boolean(slide.video); });
    button("share", "share", _("Share"), () => leaveFor(viewer, viewer.currSlide.data.share));
    button("favourite", "star", _("Favourite"), () => change(viewer, star), (element, slide) => { element.ariaPressed = slide.isStarred; });
    button("download", "download", _("Download"), null, (element, slide) => Object.assign(element, {href: slide.download, download: ""}));
    button("details", "info", _("Details"), () => leaveFor(viewer, viewer.currSlide.data.details));
    button("delete", "trash", _("Delete"), (event) => event.detail < 2 && change(viewer, remove));
    viewer.ui.registerElement({name: "caption", appendTo: "root", onInit: follow(caption)});
    viewer.ui.registerElement({name: "note", appendTo: "root", onInit: (element) => { element.role = "status"; }});
    viewer.element.ariaLabel = _("Pictures and videos");
    viewer.on("keydown", ({originalEvent: {key, repeat}}) => {
      if (key !== "Delete" || repeat) return;
      settle(viewer);
      if (viewer.currSlide.data.delete) change(viewer, remove);
    });
  }

  // --- opening -----------------------------------------------------------------------------------------

  // The list scrolls along behind the viewer. If it then loads more tiles, they become slides.
  function followList(viewer) {
    const slides = viewer.options.dataSource;
    const observer = new MutationObserver(() => {
      const known = new Set(slides.map((each) => each.link)), before = slides.length;
      slides.push(...[...document.querySelectorAll(VIEWED)].filter((each) => !known.has(each)).map(slideOf));
      if (slides.length > before) viewer.refreshSlideContent(before);
    });
    observer.observe(document.querySelector("#list"), {childList: true, subtree: true});
    viewer.on("slideActivate", ({slide}) => slide.data.link.scrollIntoView({block: "nearest"}));
    viewer.on("close", () => observer.disconnect());
    viewer.on("destroy", () => viewer.currSlide.data.link.focus());
  }

  function view(link) {
    const links = [...document.querySelectorAll(VIEWED)];
    const viewer = new PhotoSwipe({
      dataSource: links.map(slideOf), index: links.indexOf(link), bgOpacity: 1, loop: false, showHideAnimationType: "none", returnFocus: false,
      counter: !document.querySelector(PARTIAL),
      errorMsg: _("There is no preview of this picture. Download it to open it."),
      closeTitle: _("Close"), zoomTitle: _("Zoom"), arrowPrevTitle: _("Previous"), arrowNextTitle: _("Next"),
    });
    // The browser's Back button closes the viewer, and stays in the folder.
    const leave = () => location.hash !== "#picture" && viewer.close();
    location.hash = "picture";
    addEventListener("hashchange", leave);
    addEventListener("htmx:before:history:restore", leave);
    viewer.on("close", () => {
      removeEventListener("hashchange", leave);
      removeEventListener("htmx:before:history:restore", leave);
      if (location.hash === "#picture") history.back();
    });
    // The server does not know the size of a picture until it has converted it.
    viewer.on("loadComplete", ({content, slide}) => {
      const {naturalWidth: width, naturalHeight: height} = content.element;
      if (!width) return;
      for (const each of [content, content.data, slide]) Object.assign(each, {width, height});
      slide.currentResolution = 0;
      slide.calculateSize();
      slide.zoomAndPanToInitial();
      slide.applyCurrentZoomPan();
      slide.updateContentSize(true);
    });
    viewer.on("uiRegister", () => addControls(viewer));
    followList(viewer);
    addVideos(viewer);
    viewer.init();
  }

  document.addEventListener("click", (event) => {
    const link = event.target.closest?.(VIEWED);
    if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    event.stopPropagation();
    view(link);
  }, true);
})();
