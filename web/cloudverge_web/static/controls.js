// The pages work without this script. It adds the viewer for pictures and videos, and makes dialogs, menus and fields behave.
(() => {
  "use strict";
  const COPIED_MS = 2000, LARGE_PIXELS = 2048, CONTROLS_PIXELS = 72;
  const find = (selector) => document.querySelector(selector);
  const all = (selector, within = document) => [...within.querySelectorAll(selector)];

  // --- each new page -----------------------------------------------------------------------------------

  let shown = location.pathname, left = {}, hadDialog = false;  // left: the last page without a dialog
  function prepare() {
    const dialog = find("dialog[open]");
    if (dialog) {
      dialog.close();
      dialog.showModal();
      dialog.scrollTop = 0;
      dialog.querySelector(".note button")?.focus();
    } else if (shown !== location.pathname) {
      scrollTo(0, hadDialog && left.path === location.pathname ? left.y : 0);
    }
    hadDialog = Boolean(dialog);
    shown = location.pathname;
    for (const each of all("img[data-icon], img.preview")) if (each.complete && !each.naturalWidth && each.currentSrc) failed(each);
    for (const each of all("video.preview, audio.preview")) if (each.error) failed(each);
  }

  document.addEventListener("DOMContentLoaded", prepare);
  document.addEventListener("htmx:after:swap", prepare);
  // The browser would keep the rest of the page inert if htmx only removed the attribute "open".
  document.addEventListener("htmx:before:swap", () => {
    if (!hadDialog) left = {path: shown, y: scrollY};
    find("dialog[open]")?.close();
    for (const each of all(":popover-open")) each.hidePopover();
  });
  matchMedia("(max-width: 56rem)").addEventListener("change", () => find(".places:popover-open")?.hidePopover());
  document.addEventListener("cancel", (event) => event.target.querySelector?.("[data-close]")?.click(), true);

  // The browser cannot show this file, or the server has no thumbnail of it.
  function failed(element) {
    if (element.matches(".preview")) {
      element.hidden = true;
      find("#no-preview").hidden = false;
    } else if (element.dataset.icon) {
      const svg = "http://www.w3.org/2000/svg", icon = document.createElementNS(svg, "svg");
      icon.setAttribute("aria-hidden", "true");
      icon.appendChild(document.createElementNS(svg, "use")).setAttribute("href", element.dataset.icon);
      element.parentNode.removeAttribute("data-large");
      element.replaceWith(icon);
    }
  }
  document.addEventListener("error", (event) => event.target.isConnected && event.target.matches && failed(event.target), true);

  // --- menus and fields --------------------------------------------------------------------------------

  document.addEventListener("toggle", (event) => {
    const field = event.target.open && event.target.matches(".menu") && event.target.querySelector("input:not([type=hidden], [type=file])");
    if (!field) return;
    field.focus();
    const dot = field.value.lastIndexOf(".");
    field.setSelectionRange(0, dot > 0 ? dot : field.value.length);
  }, true);

  document.addEventListener("keydown", (event) => {
    for (const menu of event.key === "Escape" ? all(".menu[open]") : []) {
      menu.open = false;
      menu.querySelector("summary").focus();
    }
  });

  document.addEventListener("click", (event) => {
    const isChosen = event.target.closest?.(".options :is([download], [popovertarget], [type=file])");
    if (isChosen) event.target.closest(".menu")?.querySelector("summary").focus();
    for (const menu of all(".menu[open]")) if (isChosen || !menu.contains(event.target)) menu.open = false;
    const button = event.target.closest?.("[data-copy]");
    if (button) copy(button);
  });

  // A tap beside the drawer or a small dialog only closes it. The browser would also click what is under the finger.
  let isBeside = false;
  document.addEventListener("pointerdown", ({target}) => { isBeside = find("[popover='']:popover-open")?.contains(target) === false; }, true);
  addEventListener("click", (event) => {
    if (!isBeside || !event.detail) return;
    event.preventDefault();
    event.stopPropagation();
  }, true);

  async function copy(button) {
    try {
      await navigator.clipboard.writeText(button.dataset.copy);
    } catch {  // browsers offer the clipboard only with HTTPS
      getSelection().selectAllChildren(button.previousElementSibling);
      if (!document.execCommand("copy")) return;
    }
    button.firstChild.textContent = "Copied";
    setTimeout(() => { button.firstChild.textContent = "Copy"; }, COPIED_MS);
  }

  document.addEventListener("change", ({target}) => {
    if (target.matches("[data-reveal]")) {
      for (const field of all("[autocomplete$=-password]", target.form)) field.type = target.checked ? "text" : "password";
    }
  });

  // The last day of a share ends at the user's own midnight.
  document.addEventListener("submit", ({target: {elements}}) => {
    if (elements.until?.value) elements.offset.value = new Date(`${elements.until.value}T23:59:59`).getTimezoneOffset();
  }, true);

  // A move to another space can take minutes. A second click must not begin it again.
  document.addEventListener("submit", (event) => {
    if (!event.target.matches(".always")) return;
    if (event.target.ariaBusy) {
      event.preventDefault();
      event.stopPropagation();
    }
    event.target.ariaBusy = "true";
  }, true);
  for (const name of ["htmx:after:request", "htmx:error"]) {
    document.addEventListener(name, () => find(".always")?.removeAttribute("aria-busy"));
  }

  // --- the viewer --------------------------------------------------------------------------------------

  const VIEWED = "[data-large], [data-video]";

  function slideOf(link) {
    if (link.dataset.video) return {type: "video", video: link.dataset.video, alt: link.textContent, download: link.dataset.download};
    const {naturalWidth, naturalHeight, currentSrc} = link.querySelector("img");
    const [width, height] = naturalWidth ? [naturalWidth, naturalHeight] : [4, 3];
    const scale = LARGE_PIXELS / Math.max(width, height);
    return {
      src: link.dataset.large, msrc: naturalWidth ? currentSrc : undefined, width: width * scale, height: height * scale,
      alt: link.textContent, download: link.dataset.download,
    };
  }

  // A video is loaded only while it is the current slide.
  function addVideos(viewer) {
    const videoOf = (content) => content.element?.querySelector("video");
    viewer.on("contentLoad", (event) => {
      const {content} = event;
      if (!content.data.video) return;
      event.preventDefault();
      const frame = content.element = Object.assign(document.createElement("div"), {className: "pswp__content pswp__video"});
      frame.append(Object.assign(document.createElement("video"), {
        controls: true, playsInline: true, autoplay: true, ariaLabel: content.data.alt,
        onerror: () => { frame.textContent = "This browser cannot play this video. Download it to open it."; },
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

  function view(link) {
    const links = all(VIEWED);
    const viewer = new PhotoSwipe({
      dataSource: links.map(slideOf), index: links.indexOf(link), bgOpacity: 1, loop: false, showHideAnimationType: "fade",
      errorMsg: "There is no preview of this picture. Download it to open it.",
    });
    // The browser's Back button closes the viewer, and stays in the folder.
    const leave = () => location.hash !== "#picture" && viewer.close();
    location.hash = "picture";
    addEventListener("hashchange", leave);
    viewer.on("close", () => {
      removeEventListener("hashchange", leave);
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
    const follow = (update) => (element) => viewer.on("change", () => update(element, viewer.currSlide.data));
    viewer.on("uiRegister", () => {
      viewer.element.setAttribute("aria-label", "Pictures and videos");
      viewer.ui.registerElement({
        name: "download", order: 8, isButton: true, tagName: "a", html: "Download", title: "Download",
        onInit: follow((element, data) => Object.assign(element, {href: data.download, download: ""})),
      });
      viewer.ui.registerElement({
        name: "caption", appendTo: "root", onInit: follow((element, data) => { element.textContent = data.alt; }),
      });
    });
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
