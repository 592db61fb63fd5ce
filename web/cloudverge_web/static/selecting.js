// Selects rows or the timeline's tiles, and moves between them, with the clicks and keys of a file manager. Without this script, there are checkboxes.
(() => {
  "use strict";
  const ROWS = "#list :is(tbody tr, [data-tile])", NAME = ".name a, [data-tile] > a", CONTROLS = "a, button, input";
  const {_, ngettext} = window.i18n;
  const find = (selector) => document.querySelector(selector);
  const rows = () => [...document.querySelectorAll(ROWS)];
  const boxOf = (row) => row.querySelector("[name=item]");
  const handleOf = (row) => row.querySelector(NAME) ?? row.querySelector(CONTROLS);
  const keyOf = (row) => boxOf(row)?.value ?? handleOf(row).href;
  const rowWith = (key) => rows().find((row) => keyOf(row) === key);

  // --- the selection -----------------------------------------------------------------------------------

  // htmx makes the new page of the old elements. So a mark would stay in its row, where another file may be now, and a
  // text in its field.
  const boxes = () => [...document.querySelectorAll("#list [name=item]")];
  let marked = new Set(), shown = location.pathname, isSent = false;
  document.addEventListener("submit", ({submitter}) => { isSent = submitter?.getAttribute("hx-boost") !== "false"; }, true);
  document.addEventListener("htmx:before:swap", () => {
    marked = new Set(boxes().filter((box) => box.checked).map((box) => box.value));
  });
  document.addEventListener("htmx:after:swap", () => {
    if (shown !== location.pathname || (isSent && !find(".message"))) {
      shown = location.pathname;
      marked.clear();
      for (const form of document.forms) form.reset();
    }
    isSent = false;
    for (const box of boxes()) box.checked = marked.has(box.value);
    for (const each of document.querySelectorAll("#all, [name=everything]")) each.checked = false;
    count();
  }, true);  // before all other scripts, which may fill in a form, such as the editor with its draft

  function count() {
    const number = boxes().filter((box) => box.checked).length, everything = find("[name=everything]");
    if (everything && number < boxes().length) everything.checked = false;
    if (find("#all")) find("#all").checked = number > 0 && number === boxes().length;
    if (find("#selected-count")) find("#selected-count").textContent = everything?.checked ? _("Selected:") : ngettext("%(num)s selected", "%(num)s selected", number);
  }

  document.addEventListener("list:changed", count);  // the viewer may have deleted a selected tile

  let anchor = "";  // the key of the row at which a range begins

  function mark(some, checked) {
    for (const box of some.map(boxOf)) if (box) box.checked = checked;
    count();
  }

  function rangeTo(row) {
    const all = rows(), ends = [all.indexOf(rowWith(anchor) ?? row), all.indexOf(row)];
    return all.slice(Math.min(...ends), Math.max(...ends) + 1);
  }

  function select(row, {isRange, keepsOthers}) {
    if (!isRange || !rowWith(anchor)) anchor = keyOf(row);
    if (!keepsOthers) mark(rows(), false);
    mark(rangeTo(row), isRange || !boxOf(row)?.checked);
  }

  document.addEventListener("click", (event) => {
    const {target, shiftKey} = event, row = target.closest?.(ROWS);
    if (!row || !boxOf(row)) return;
    if (target === boxOf(row)) {
      if (shiftKey) mark(rangeTo(row), target.checked);
      anchor = keyOf(row);
    } else if (!target.closest(`${CONTROLS}, .renaming`)) {
      select(row, {isRange: shiftKey, keepsOthers: event.ctrlKey || event.metaKey || event.pointerType === "touch" || target.matches(".mark")});
      if (shiftKey) getSelection().removeAllRanges();
      handleOf(row).focus({preventScroll: true});
    }
  });

  document.addEventListener("change", ({target}) => {
    if (target.id === "all" || (target.name === "everything" && target.checked)) mark(rows(), target.checked);
    else if (target.type === "checkbox") count();
  });

  // --- the focus ---------------------------------------------------------------------------------------

  let current = "", before = {};
  const currentRow = () => rowWith(current) ?? rows()[0];

  // Tab stops only at the name and the last button of the current row.
  function setTabStops() {
    const row = currentRow(), stops = row ? [handleOf(row), row.querySelector(".actions > :last-child")] : [];
    for (const each of document.querySelectorAll(`${ROWS} :is(${CONTROLS}):not(.renaming *)`)) each.tabIndex = stops.includes(each) ? 0 : -1;
  }

  document.addEventListener("DOMContentLoaded", setTabStops);
  document.addEventListener("focusin", ({target}) => {
    if (target.closest(".pswp, #details, #row-menu")) anchor = "";
    if (!target.closest(ROWS)) return;
    current = keyOf(target.closest(ROWS));
    setTabStops();
  });
  document.addEventListener("htmx:before:swap", () => {
    before = {path: shown, at: rows().indexOf(document.activeElement.closest(ROWS)), details: find("#details .name a")?.href};
  });
  document.addEventListener("htmx:after:swap", () => {
    const details = find("#details .name a")?.href, isElsewhere = before.path !== location.pathname;
    if (isElsewhere) current = anchor = "";
    setTabStops();
    if (find("dialog[open], .renaming")) return;
    const row = rowWith(current) ?? rows()[before.at] ?? rows().at(-1), hadFocus = before.at >= 0 || (before.details && !details);
    if (details && details !== before.details) find("#details").focus({preventScroll: true});
    else if (hadFocus && (isElsewhere || !row)) find("#main")?.focus({preventScroll: true});
    else if (hadFocus && !row.contains(document.activeElement)) handleOf(row).focus({preventScroll: true});
  });

  // --- keys --------------------------------------------------------------------------------------------

  // Each month begins a new line, so the lines of the timeline differ in length.
  function tileBeyond(tile, direction) {
    const all = direction > 0 ? rows() : rows().reverse(), place = (each) => each.getBoundingClientRect(), {top, left} = place(tile);
    const next = all.slice(all.indexOf(tile)).find((each) => place(each).top !== top) ?? tile;
    return [...next.parentNode.children].findLast((each) => place(each).top === place(next).top && place(each).left <= left);
  }

  // The row to which a key leads from ``row``, or from outside the list.
  function rowFor(key, row) {
    const all = rows(), across = all.filter((each) => each.offsetTop === all[0].offsetTop).length;
    const sideways = find("#list :is(.grid, .photos)") ? {ArrowLeft: -1, ArrowRight: 1} : {};
    const step = {ArrowUp: -across, ArrowDown: across, Home: -Infinity, End: Infinity, ...sideways}[key];
    if (!step) return null;
    if (!row && Number.isFinite(step)) return currentRow();
    if (row?.matches("[data-tile]") && ["ArrowUp", "ArrowDown"].includes(key)) return tileBeyond(row, step);
    return all[Math.max(0, Math.min(all.indexOf(row) + step, all.length - 1))];
  }

  // The viewer, a menu or the details may leave the focus on another row, with the selection out of sight.
  const meansSelection = (row) => find(`${ROWS} :checked`) && (!row || boxOf(row).checked || keyOf(row) === anchor);

  function keyInList({key, target, shiftKey, ctrlKey, metaKey, repeat}) {
    const row = target.closest(ROWS), next = rowFor(key, row), isCtrl = ctrlKey || metaKey;
    if (next) {
      if (row && !find(`${ROWS} :checked`)) anchor = keyOf(row);
      if (shiftKey || !isCtrl) select(next, {isRange: shiftKey, keepsOthers: isCtrl});
      handleOf(next).focus({preventScroll: true});
      handleOf(next).scrollIntoView({block: "nearest"});
    } else if (!boxes().length) return false;
    else if (isCtrl && key.toLowerCase() === "a") mark(rows(), true);
    else if (key === "Escape") mark(rows(), false);
    else if (key === " " && row && target.matches(NAME)) select(row, {isRange: shiftKey, keepsOthers: true});
    else if (key === "Enter" && row && target === boxOf(row)) row.querySelector(NAME)?.click();
    else if ((key === "Delete" || (metaKey && key === "Backspace")) && !repeat && meansSelection(row)) find("#list [value=delete-selected]")?.click();
    else return false;
    return true;
  }

  // In the capturing phase, a menu that Escape is about to close is still open.
  document.addEventListener("keydown", (event) => {
    const {key, target} = event, isTyping = target.closest("input:not([type=checkbox]), select, textarea");
    if (isTyping || event.altKey || find(".pswp, dialog[open], :popover-open, .menu[open], .renaming")) return;
    if (key === "/" && !event.ctrlKey && !event.metaKey && find(".search input")) find(".search input").focus();
    else if (key === "Escape" && find("#details [data-close]")) find("#details [data-close]").click();
    else if (target.closest("#details, #uploads") || !rows().length || !keyInList(event)) return;
    event.preventDefault();
  }, true);
})();
