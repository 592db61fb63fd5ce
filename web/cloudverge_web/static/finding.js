// The pages work without this script. It loads the words around the visible matches of a search, and older photos.
(() => {
  "use strict";
  const ANSWER_MS = 60000, TILES_MAX = 5000;  // with more tiles, the link leads to a new page
  const get = (url) => fetch(url, {signal: AbortSignal.timeout(ANSWER_MS)}).then((answer) => answer.ok ? answer : Promise.reject(answer));

  // The server reads a whole file for each context, so they are asked for one at a time.
  const visible = new Set();
  let isLoading = false;
  const contexts = new IntersectionObserver(async (changes) => {
    for (const {target, isIntersecting} of changes) visible[isIntersecting ? "add" : "delete"](target);
    if (isLoading) return;
    isLoading = true;
    for (const each of visible) {
      visible.delete(each);
      contexts.unobserve(each);
      await showContext(each);
    }
    isLoading = false;
  });

  async function showContext(element) {
    const url = element.dataset.context, parts = await get(url).then((answer) => answer.json()).catch(() => []);
    if (element.dataset.context !== url) return;  // htmx has reused the element for another search
    element.replaceChildren(...parts.map((text, at) => at % 2 ? Object.assign(document.createElement("mark"), {textContent: text}) : text));
  }

  const older = new IntersectionObserver((changes) => {
    const {target, isIntersecting} = changes.at(-1);
    if (!isIntersecting) return;
    older.disconnect();
    addOlder(target);
  }, {rootMargin: "100%"});

  // After a failure, the link stays, and its page says what is wrong.
  async function addOlder(link) {
    const url = link.href, list = document.querySelector(".photos");
    const page = new DOMParser().parseFromString(await get(url).then((answer) => answer.text()).catch(() => ""), "text/html");
    if (!link.isConnected || link.href !== url || !page.querySelector(".photos") || page.querySelector("main .message")) return;
    for (const month of page.querySelectorAll(".photos section")) {
      if (month.dataset.month === list.lastElementChild?.dataset.month) list.lastElementChild.append(...month.querySelectorAll("[data-tile]"));
      else list.append(month);
    }
    const next = page.querySelector("#older-photos");
    if (!next) return link.remove();
    link.href = next.getAttribute("href");
    if (list.querySelectorAll("a").length < TILES_MAX) older.observe(link);
  }

  // After an action, the user returns to the page that has loaded the first selected photo, not to the newest ones.
  document.addEventListener("submit", ({target}) => {
    const tile = target.querySelector("[data-tile]:has(:checked)");
    if (tile) target.setAttribute("action", tile.dataset.tile);
  }, true);

  function observe({type}) {
    visible.clear();
    if (type !== "DOMContentLoaded" && document.querySelector("#newest-photos")) scrollTo(0, 0);  // to the photo that was shared
    const year = document.querySelector(".years [aria-current]");
    year?.parentNode.scrollTo(year.offsetLeft - year.parentNode.clientWidth / 2, 0);
    for (const [observer, selector] of [[contexts, "[data-context]"], [older, "#older-photos"]]) {
      observer.disconnect();
      document.querySelectorAll(selector).forEach((each) => observer.observe(each));
    }
  }

  for (const name of ["DOMContentLoaded", "htmx:after:swap"]) document.addEventListener(name, observe);
})();
