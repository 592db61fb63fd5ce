// The rows of a list: their menu, and in a folder renaming in place and dragging. Without this script, the three dots lead to a page with the same actions.
(() => {
  "use strict";
  const EDGE_PIXELS = 8, ROWS_TYPE = "application/x-cloudverge-rows";
  const {_, ngettext} = window.i18n;
  const find = (selector) => document.querySelector(selector);
  const all = (selector, within = document) => [...within.querySelectorAll(selector)];
  const rows = () => find("#row-menu") ? all("#list tbody tr") : [];
  const rowAt = (target) => find("#row-menu") && !target.closest?.(".renaming") && target.closest?.("#list tbody tr");
  const boxOf = (row) => row.querySelector("[name=item]");
  const linkOf = (row) => row.querySelector(".name a");
  const nameOf = (row) => (row.querySelector("bdi") ?? linkOf(row)).textContent;
  const rowWith = (key) => rows().find((row) => boxOf(row).value === key);
  const unmark = (name) => all(`.${name}`).forEach((each) => each.classList.remove(name));

  // A selected row stands for the whole selection.
  function selectionOf(row) {
    if (!boxOf(row)) return {isOne: true, title: nameOf(row)};
    const {checked} = boxOf(row), chosen = checked ? rows().filter((each) => boxOf(each).checked) : [row];
    if (checked && find("[name=everything]:checked")) return {chosen, title: _("All items in this folder"), fields: [["everything", "1"]]};
    const isOne = chosen.length === 1;
    return {chosen, isOne, title: isOne ? nameOf(row) : ngettext("%(num)s item", "%(num)s items", chosen.length), fields: chosen.map((each) => ["item", boxOf(each).value])};
  }

  function fill(form, fields) {
    form.replaceChildren(...fields.map(([name, value]) => Object.assign(document.createElement("input"), {type: "hidden", name, value})));
    return form;
  }

  // --- the menu ----------------------------------------------------------------------------------------

  let menuKey = "";
  const openMenu = () => find("#row-menu:popover-open");
  const entries = () => all("#row-menu [role=menuitem]:not([hidden])");
  const addressOf = (entry) => entry.dataset.url.replace("*", menuKey).replace(/\/[^/]*\/\.\.$/, "");  // "*/.." is the folder

  function showMenu(row, point) {
    closeMenu();
    const menu = find("#row-menu"), dots = row.querySelector("[data-menu]"), {isOne, title, fields} = selectionOf(row);
    const traits = !isOne ? ["many"] : [
      "one", linkOf(row).matches(".folder") && "folder", row.querySelector(".size").textContent && "file",
      row.querySelector(".starred") ? "starred" : "plain", "editable" in row.dataset && "editable",
      row.querySelector(".quick") && "shareable", !boxOf(row)?.checked && "unselected",
    ];
    menuKey = row.dataset.key ?? boxOf(row).value;
    if (fields) fill(find("#row-form"), fields);
    for (const each of all("[data-for]", menu)) each.hidden = !traits.includes(each.dataset.for);
    for (const each of all("[data-url]", menu)) each.setAttribute(each.href ? "href" : "action", addressOf(each));
    menu.ariaLabel = menu.firstElementChild.textContent = title;
    row.classList.add("chosen");
    dots.ariaExpanded = "true";
    menu.showPopover();
    const {right, bottom} = dots.getBoundingClientRect(), {clientWidth, clientHeight} = document.documentElement;
    const [x, y] = point ?? [right - menu.offsetWidth, bottom];
    const within = (wanted, most) => `${Math.max(EDGE_PIXELS, Math.min(wanted, most - EDGE_PIXELS))}px`;
    menu.style.setProperty("--x", within(x, clientWidth - menu.offsetWidth));
    menu.style.setProperty("--y", within(y, clientHeight - menu.offsetHeight));
    entries()[0].focus({preventScroll: true});
  }

  function closeMenu() {
    openMenu()?.hidePopover();
    const dots = find(".chosen [data-menu]");
    dots?.removeAttribute("aria-expanded");
    dots?.focus({preventScroll: true});
    unmark("chosen");
  }

  document.addEventListener("click", (event) => {
    const {target} = event, row = target.closest?.("[data-menu]") && rowAt(target), menu = openMenu();
    if (menu?.contains(target)) {
      if (target.closest("[role=menuitem]")) closeMenu();
      if (target.closest("#row-select")) boxOf(rowWith(menuKey)).click();
      if (target.closest("#row-rename")) rename(rowWith(menuKey));
    } else if (menu || (row && !event.ctrlKey && !event.metaKey)) {  // a click beside the menu only closes it
      event.preventDefault();
      event.stopPropagation();
      if (row && !row.matches(".chosen")) showMenu(row);
      else closeMenu();
    } else if (target.closest?.(".renaming [type=button]")) endRenaming();
  }, true);

  document.addEventListener("contextmenu", (event) => {
    if (openMenu()?.contains(event.target)) return event.preventDefault();
    const row = rowAt(event.target);
    if (!row || event.shiftKey) return closeMenu();  // Shift gives the browser's own menu
    event.preventDefault();
    showMenu(row, event.button === 2 ? [event.clientX, event.clientY] : null);
  });

  // After a star was set, and when the details open or close, htmx would scroll to the top of the list.
  document.addEventListener("htmx:config:request", ({detail: {ctx}}) => {
    if (ctx.sourceElement.matches("#row-menu form, #row-details, #details [data-close]")) ctx.swap += " show:none";
  });

  function keyInMenu(key) {
    const shown = entries(), at = shown.indexOf(document.activeElement);
    const next = {ArrowDown: (at + 1) % shown.length, ArrowUp: Math.max(at, 0) - 1, Home: 0, End: -1}[key];
    if (next !== undefined) shown.at(next).focus();
    else if (key === "Escape" || key === "Tab") closeMenu();
    else if (key === " ") shown[at]?.click();
    else return false;
    return true;
  }

  function keyInRow({key, shiftKey, target}) {
    const row = rowAt(target);
    if (key === "Escape" && find(".renaming")) endRenaming();
    else if (row && key === "F2" && find("#renaming")) rename(row);
    else if (row && ((key === "F10" && shiftKey) || (key === " " && target.matches("[data-menu]")))) showMenu(row);
    else return false;
    return true;
  }

  document.addEventListener("keydown", (event) => {
    if (!event.isComposing && (openMenu() ? keyInMenu(event.key) : keyInRow(event))) event.preventDefault();
  });

  // --- renaming ----------------------------------------------------------------------------------------

  let draft = null;

  function rename(row, text = nameOf(row)) {
    endRenaming();
    linkOf(row).after(find("#renaming").content.cloneNode(true));
    row.draggable = false;  // else the mouse could not select text
    const field = find(".renaming input"), dot = linkOf(row).matches(".folder") ? 0 : text.lastIndexOf(".");
    draft = {key: boxOf(row).value, folder: location.pathname, field, isSent: false};
    fill(find("#rename-form"), [["do", "rename"], ["item", draft.key]]);
    field.value = text;
    field.focus();
    field.setSelectionRange(0, dot > 0 ? dot : text.length);
  }

  function endRenaming() {
    const row = find(".renaming")?.closest("tr");
    draft = null;
    if (!row) return;
    find(".renaming").remove();
    row.draggable = true;
    linkOf(row).focus({preventScroll: true});
  }

  document.addEventListener("submit", (event) => {
    if (event.target.id !== "rename-form") return;
    if (draft.field.value === nameOf(rowWith(draft.key))) endRenaming();
    if (draft && !draft.isSent) {
      draft.isSent = true;
    } else {
      event.preventDefault();
      event.stopPropagation();
    }
  }, true);
  document.addEventListener("htmx:finally:request", (event) => {
    if (draft && event.detail.ctx.sourceElement.id === "rename-form") draft.isSent = false;
  });

  // What was typed outlasts a refusal, and a refresh of the list.
  document.addEventListener("htmx:before:swap", () => {
    find(".renaming")?.remove();
    find("#row-menu")?.removeAttribute("style");
  });
  document.addEventListener("htmx:after:swap", () => {
    const before = draft;
    draft = null;
    if (before?.folder !== location.pathname || !find("#renaming") || find("dialog[open]")) return;
    const text = before.field.value, row = rowWith(before.key);
    if (row && (!before.isSent || find(".message"))) rename(row, text);
    else rows().map(linkOf).find((link) => link.textContent === text.trim())?.focus();
  });

  // --- dragging ----------------------------------------------------------------------------------------

  let dragged = null;

  document.addEventListener("dragstart", (event) => {
    const row = rowAt(event.target);
    if (!row?.draggable) return;
    const {chosen, title, fields} = selectionOf(row);
    dragged = {fields, folder: location.pathname, urls: chosen.map((each) => linkOf(each).pathname)};
    for (const each of chosen) each.classList.add("dragged");
    const label = Object.assign(document.createElement("div"), {className: "drag-label", textContent: title});
    event.dataTransfer.effectAllowed = "all";  // a link allows no move by itself
    event.dataTransfer.setData(ROWS_TYPE, "1");
    event.dataTransfer.setDragImage(document.body.appendChild(label), 0, 0);
    setTimeout(() => label.remove());
  });

  // The link of the folder that would take the dragged rows. Rows from another window are not taken.
  function folderUnder({target, dataTransfer}) {
    if (dragged?.folder !== location.pathname || !dataTransfer.types.includes(ROWS_TYPE)) return null;
    const link = target.closest?.(".trail a, [data-takes]") ?? target.closest?.("[data-into]")?.querySelector(".name a");
    return link && link.pathname !== dragged.folder && !dragged.urls.includes(link.pathname) ? link : null;
  }

  for (const name of ["dragenter", "dragover"]) {
    document.addEventListener(name, (event) => {
      const link = folderUnder(event);
      unmark("taking");
      if (!link) return;
      event.preventDefault();
      event.dataTransfer.dropEffect = "move";
      (link.closest("tr") ?? link).classList.add("taking");
    });
  }
  document.addEventListener("drop", (event) => {
    const link = folderUnder(event);
    if (!link) return;
    event.preventDefault();
    fill(find("#row-form"), [["do", "move-selected"], ["to", link.pathname], ...dragged.fields]).requestSubmit();
  });
  document.addEventListener("dragend", () => {
    dragged = null;
    unmark("dragged");
    unmark("taking");
  });
})();
