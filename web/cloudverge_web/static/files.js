// The pages work without this script. It guards the editor's text, and adds the further pages of an office file.
(() => {
  "use strict";
  const {_} = window.i18n;
  const SAVE_MS = 90000;
  const find = (selector, within = document) => within.querySelector(selector);

  // --- the editor --------------------------------------------------------------------------------------

  const editor = () => find("#editor"), area = () => find("#editor textarea");
  const stateOf = (page) => find("#editor-top", page)?.dataset.state;
  const draftKey = () => `draft ${editor().dataset.account} ${editor().action}`;
  let saved = null, isSaving = false, visit = 0;  // saved: the text that the server has, if that is known
  const isUnsaved = () => Boolean(editor()) && area().value !== saved;

  // A draft belongs to its tab, so that none stays behind on a shared computer. The storage can be full or forbidden.
  function drafts(use) {
    try {
      return use(sessionStorage);
    } catch {
      return null;
    }
  }

  // A draft keeps the version from which it was made. Else it would replace a later one unasked.
  function keep(whenSaved = "") {
    const {version, format, name} = editor().elements;
    const draft = {text: area().value, fields: {version: version.value, format: format.value, name: name?.value}};
    drafts((all) => isUnsaved() ? all.setItem(draftKey(), JSON.stringify(draft)) : all.removeItem(draftKey()));
    const status = find("#editor-status"), words = isUnsaved() ? _("Not saved yet.") : whenSaved;
    if (status.textContent !== words) status.textContent = words;
  }

  function openEditor({type}) {
    visit++;
    if (!editor()) return;
    if (type !== "DOMContentLoaded") area().value = area().defaultValue;  // htmx reuses a field with its old text
    area().autocomplete = "off";  // the draft replaces the browser's own memory, which knows no versions
    saved = ["opened", "saved", "unavailable"].includes(stateOf(document)) ? area().defaultValue : null;
    const draft = drafts((all) => JSON.parse(all.getItem(draftKey())));
    if (draft && saved !== null && draft.text !== saved) {
      area().value = draft.text;
      for (const [name, value] of Object.entries(draft.fields)) editor().elements[name]?.setAttribute("value", value);
      for (const each of [area(), find("#editor-save"), find("#editor-restored")]) each.hidden = false;
    }
    keep();
  }

  async function send(form, button) {
    const body = new URLSearchParams(new FormData(form));
    if (button?.name) body.append(button.name, button.value);
    try {
      const answer = await fetch(form.action, {method: "POST", body, signal: AbortSignal.timeout(SAVE_MS)});
      const text = await answer.text(), isPage = answer.headers.get("content-type")?.startsWith("text/html");
      return {status: answer.status, ...isPage ? {page: new DOMParser().parseFromString(text, "text/html")} : {text}};
    } catch {
      return {};
    }
  }

  function take(page) {
    drafts((all) => all.removeItem(draftKey()));  // a new file or a copy has another address
    editor().setAttribute("action", find("#editor", page).getAttribute("action"));
    history.replaceState(history.state, "", editor().action);
    document.title = page.title;
    for (const part of ["#editor-top", "#editor-format"]) find(part).replaceWith(find(part, page));
    area().focus({preventScroll: true});
  }

  async function save(button) {
    const sent = area().value, begun = visit;
    find("#editor-status").textContent = _("Saving…");
    isSaving = true;
    const {status, page, text} = await send(editor(), button);
    isSaving = false;
    if (begun !== visit) return;
    for (const each of editor().querySelectorAll(".message, .note")) each.hidden = true;
    const state = page && stateOf(page);
    saved = state === "saved" ? sent : null;
    if (state) take(page);
    else find(status === 401 ? "#editor-signed-out" : "#editor-failed").hidden = false;
    find("#editor-failed span").textContent = text ? _("The server says: %(text)s.", {text}) : _("The server does not answer now. Try again.");
    keep(_("Saved."));
  }

  document.addEventListener("submit", (event) => {
    if (event.target !== editor()) return;
    event.preventDefault();
    event.stopPropagation();
    if (!isSaving) save(event.submitter);
  }, true);
  document.addEventListener("input", ({target}) => target.closest("#editor") && keep());
  document.addEventListener("keydown", (event) => {
    if (!editor() || area().hidden || event.key !== "s" || event.altKey || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    editor().requestSubmit();
  });
  document.addEventListener("click", ({target}) => {
    if (target.id !== "editor-discard") return;
    saved = area().value;
    keep();
    location.reload();
  });

  addEventListener("beforeunload", (event) => { if (isUnsaved()) event.preventDefault(); });
  // htmx replaces the page without that event.
  document.addEventListener("htmx:config:request", (event) => {
    if (isUnsaved() && !confirm(_("Your text is not saved. Leave the editor?"))) event.preventDefault();
  });

  // --- previews ----------------------------------------------------------------------------------------

  // In a wide table, the arrow keys scroll. Elsewhere they lead to the next file.
  document.addEventListener("keydown", (event) => {
    if (event.key?.startsWith("Arrow") && event.target.matches(".cells")) event.stopPropagation();
  }, true);

  // Browsers on an iPhone or iPad have a viewer, but in a frame it shows only the first page. An iPad calls itself a Mac.
  const hasPdfViewer = navigator.pdfViewerEnabled && !(/iPhone|iPad|Macintosh/.test(navigator.userAgent) && navigator.maxTouchPoints);
  document.documentElement.classList.toggle("pdf-viewer", Boolean(hasPdfViewer));

  function openDocument() {
    if (!find("#document") || hasPdfViewer && find("#pdf")) return;
    find("#document img").loading = "eager";  // it is hidden until it has come
    addPage();
  }

  // The number of pages is not known before the conversion. So each page asks for the next, until one has a single pixel.
  function addPage() {
    const pages = find("#document"), last = pages?.lastElementChild;
    if (!last?.complete || !last.naturalWidth) return;
    find("#document-waiting").hidden = true;
    const count = pages.children.length;
    if (count > 1 && last.naturalWidth * last.naturalHeight === 1) return last.remove();
    if (count >= Number(pages.dataset.most)) return void (find("#document-cut").hidden = false);
    const next = Object.assign(new Image(), {loading: "lazy", alt: _("Page %(number)s", {number: count + 1})});
    next.onerror = () => {
      if (next.isConnected) find("#document-failed").hidden = false;
      next.remove();
    };
    next.src = `${pages.firstElementChild.src}&end=1&page=${count}`;
    pages.append(next);
  }

  document.addEventListener("load", ({target}) => target.parentNode?.id === "document" && addPage(), true);
  for (const name of ["DOMContentLoaded", "htmx:after:swap"]) {
    document.addEventListener(name, openEditor);
    document.addEventListener(name, openDocument);
  }
})();
