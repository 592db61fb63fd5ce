// The pages work without this script. It adds uploads, selections, local times, and the changes of other devices.
(() => {
  "use strict";
  const WATCH_MS = 3000, AT_ONCE = 3, DONE_SHOWN = 5, SMALL_BYTES = 2 ** 20, PIECE_BYTES = 2 ** 26;
  const SHORT_TIME = new Intl.DateTimeFormat(undefined, {dateStyle: "medium", timeStyle: "short"});  // too slow to make for each row
  const find = (selector) => document.querySelector(selector);
  const page = () => find("#page");

  // --- each new page -----------------------------------------------------------------------------------

  function prepare() {
    document.documentElement.classList.add("scripted");
    for (const each of document.querySelectorAll("[data-script][hidden]")) each.hidden = false;
    for (const time of document.querySelectorAll("time:not([title])")) {
      const at = new Date(time.dateTime);
      if (isNaN(at)) continue;
      time.title = at.toLocaleString();
      time.textContent = SHORT_TIME.format(at);
    }
  }

  document.addEventListener("DOMContentLoaded", prepare);
  document.addEventListener("htmx:after:swap", prepare);

  // htmx makes the new page of the old elements. So a mark would stay in its row, where another file may be now, and a
  // text in its field.
  const boxes = () => [...document.querySelectorAll("#list [name=item]")];
  let marked = new Set(), shown = location.pathname, isSent = false;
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
  });

  function count() {
    const number = boxes().filter((box) => box.checked).length, everything = find("[name=everything]");
    if (everything && number < boxes().length) everything.checked = false;
    if (find("#all")) find("#all").checked = number > 0 && number === boxes().length;
    if (find("#selected-count")) find("#selected-count").textContent = everything?.checked ? "Selected:" : `${number} selected`;
  }

  let lastMarked = "";
  document.addEventListener("click", (event) => {
    const all = boxes(), to = all.indexOf(event.target), from = all.findIndex((box) => box.value === lastMarked);
    if (to < 0) return;
    if (event.shiftKey && from >= 0) {
      for (const box of all.slice(Math.min(from, to), Math.max(from, to) + 1)) box.checked = event.target.checked;
    }
    lastMarked = event.target.value;
  });

  document.addEventListener("change", (event) => {
    if (event.target.id === "all" || (event.target.name === "everything" && event.target.checked)) {
      for (const box of boxes()) box.checked = event.target.checked;
    }
    if (event.target.type === "checkbox") count();
    if (event.target.type === "file") {
      add([...event.target.files].map((file) => [file, file.webkitRelativePath || file.name]));
      event.target.value = "";
    }
  });

  // htmx reads hx-boost only from forms, and would show a download as the next page.
  document.addEventListener("submit", (event) => {
    if (event.submitter?.getAttribute("hx-boost") === "false") event.stopPropagation();
    else isSent = true;
  }, true);

  // Without this, an answer that is not one of our pages would leave an empty window: auth or a proxy may be down.
  document.addEventListener("htmx:after:request", (event) => {
    const {text, hx, response} = event.detail.ctx;
    if (hx.redirect || response.status < 400 || text.includes('id="page"')) return;
    event.preventDefault();
    const isOurs = response.headers.get("content-type")?.startsWith("text/plain");
    const message = find("#trouble") ?? document.createElement("p");
    Object.assign(message, {id: "trouble", className: "message", role: "alert"});
    message.textContent = isOurs && text ? text : "The server does not answer now. Try again.";
    find("#main").prepend(message);
  });

  // --- changes of other devices ------------------------------------------------------------------------

  const isBusy = () => find("#list :checked, details[open], :popover-open, .renaming, .dragged, #page input:focus:not(#all, [name=item]), #main :is(video, audio, iframe), .pswp");

  // The answer to a refresh may arrive after the user has opened another page or a menu. It must not undo that.
  let swaps = 0;
  document.addEventListener("htmx:before:swap", (event) => {
    if (!event.detail.ctx.isOutdated) swaps++;  // refreshes come in their order
  });
  document.addEventListener("htmx:after:request", (event) => {
    if (event.detail.ctx.isOutdated?.()) event.preventDefault();
  });

  // The user's request may delete or move what the page shows. A refresh beside it would then say "not found".
  const actions = new Set();
  let refresh = null;
  document.addEventListener("htmx:before:request", (event) => {
    const {ctx} = event.detail;
    if (!ctx.isOutdated) {
      // The late answer to a link must not replace the page of this request. Changes are never aborted.
      for (const {request} of actions) if (request.method === "GET") request.abort();
      makeAbortable(ctx.request);
      actions.add(ctx);
      refresh?.request.abort();
    } else if (actions.size || ctx.isOutdated()) event.preventDefault();
    else refresh = ctx;
  });
  document.addEventListener("htmx:finally:request", (event) => actions.delete(event.detail.ctx));

  // The request of the Back button has a signal that its abort() does not reach.
  function makeAbortable(request) {
    const own = new AbortController(), given = request.signal;
    given.addEventListener("abort", () => own.abort(given.reason));
    Object.assign(request, {signal: own.signal, abort: (reason) => own.abort(reason)});
  }

  // htmx would queue the second half of a double click, and send it after the click on another link.
  document.addEventListener("htmx:config:request", (event) => {
    const {ctx} = event.detail;
    ctx.link = ctx.sourceElement.href;
    if (ctx.link && [...actions].some((each) => each.link === ctx.link)) event.preventDefault();
  });

  function show(disturbs = () => false) {
    const before = swaps, isOutdated = () => swaps !== before || disturbs();
    htmx.ajax("GET", location.href, {target: "#page", select: "#page", swap: "outerMorph", isOutdated});
  }

  setInterval(async () => {
    const watch = page()?.dataset.watch;
    if (!watch || document.hidden) return;
    const answer = await fetch(watch).catch(() => null);
    if (answer?.status === 401) location.reload();
    else if (answer?.status === 200 && watch === page()?.dataset.watch && !isBusy()) show(isBusy);
  }, WATCH_MS);

  // --- from one picture to the next ----------------------------------------------------------------------

  document.addEventListener("keydown", (event) => {
    const relation = {ArrowLeft: "prev", ArrowRight: "next"}[event.key];
    const isTyping = event.target.closest("input, select, textarea, video, audio") || event.altKey || event.ctrlKey;
    if (relation && !isTyping && !find(".pswp, dialog[open], :popover-open")) find(`.pages [rel=${relation}]`)?.click();
  });

  // --- uploads -----------------------------------------------------------------------------------------

  const waiting = [], EMPTY_FOLDER = new File([], "");
  let running = 0, total = 0, done = 0, failed = 0, skipped = 0;
  const questions = new Set();  // each is the function that takes its answer
  let answerForAll = "";

  const folder = () => find("[data-upload]")?.dataset.upload;

  const isIdle = () => !running && !waiting.length && !questions.size;

  function add(files, target = folder()) {
    if (!target || !files.length) return;
    if (isIdle()) total = done = failed = skipped = 0;
    answerForAll = "";
    total += files.length;
    for (const [file, path] of files) waiting.push({file, path, target});
    find("#uploads").hidden = false;
    next();
  }

  function tell() {
    const told = [`${done} of ${total} ${total === 1 ? "file" : "files"} uploaded`];
    if (skipped) told.push(`${skipped} skipped`);
    if (questions.size) told.push(`${questions.size} waiting for your answer`);
    if (failed) told.push(`${failed} failed`);
    find("#uploads-state").textContent = told.join(", ");
    if (find("#uploads-close")) find("#uploads-close").hidden = !((failed || find(".link-card")) && isIdle());
  }

  document.addEventListener("click", (event) => {
    if (event.target.id !== "uploads-close") return;
    find("#uploads").hidden = true;
    find("#uploads ul").replaceChildren();
  });

  function next() {
    tell();
    while (running < AT_ONCE && waiting.length) {
      running++;
      start(waiting.shift());
    }
    if (!running) {
      if (page()?.dataset.watch) show(() => find(":popover-open"));  // others may show a new link or password, which would vanish
      if (!failed && !find(".link-card")) setTimeout(() => { if (isIdle() && !failed) find("#uploads").hidden = true; }, 3000);
    }
  }

  // The name of this file is taken. Other uploads go on until the user has answered.
  function ask(job, row) {
    const decide = (choice) => {
      questions.delete(decide);
      row.remove();
      if (choice === "skip") skipped++;
      else waiting.push({...job, choice});
    };
    if (answerForAll) return decide(answerForAll);
    questions.add(decide);
    const make = (tag, values) => Object.assign(document.createElement(tag), values);
    const choices = make("div"), label = make("label"), forAll = make("input", {type: "checkbox"});
    for (const [choice, textContent] of [["replace", "Replace"], ["keep-both", "Keep both"], ["skip", "Skip"]]) {
      choices.append(make("button", {textContent, type: "button", onclick: () => {
        if (forAll.checked) answerForAll = choice;
        for (const each of forAll.checked ? [...questions] : [decide]) each(choice);
        next();
      }}));
    }
    label.append(forAll, " Do the same for all files");
    row.className = "question";
    row.append(" already exists. If you replace it, it stays as an earlier version.", choices);
    if (total > 1) row.append(label);
    row.parentNode.prepend(row);
  }

  function start(job) {
    const {file, path, target, choice = "refuse"} = job;
    const row = document.createElement("li"), bar = document.createElement("progress");
    row.append(path, bar);
    bar.max = file?.size || 1;
    bar.setAttribute("aria-label", path);
    const list = find("#uploads ul");
    list.prepend(row);
    const end = (error) => {
      running--;
      bar.remove();
      if (error?.originalResponse?.getStatus() === 412 && choice === "refuse") {
        ask(job, row);
      } else if (error) {
        failed++;
        row.className = "failed";
        row.append(`: ${error.reason || error.originalResponse?.getBody() || "the connection was lost: add this file again"}`);
      } else {
        done++;
        row.append(" ✓");
      }
      for (const old of [...list.querySelectorAll("li:not(.failed, .question):not(:has(progress))")].slice(DONE_SHOWN)) old.remove();
      next();
    };
    if (!file) return void setTimeout(end, 0, {reason: "this cannot be read"});
    const upload = new tus.Upload(file, {
      endpoint: target,
      metadata: {path, mtime_ms: String(file.lastModified), if_exists: choice, kind: file === EMPTY_FOLDER ? "folder" : "file"},
      chunkSize: PIECE_BYTES,  // proxies limit the size of a request, often to 100 MB
      uploadDataDuringCreation: file.size < SMALL_BYTES,  // a longer one could not be resumed
      retryDelays: [0, 1000, 3000, 5000, 10000, 20000, 30000, ...Array(60).fill(60000)],  // as long as the server waits
      onShouldRetry: (error) => {
        const answer = error.originalResponse, status = answer?.getStatus() ?? 0;
        const isFinal = status === 409 ? !answer.getHeader("Upload-Offset") : [400, 401, 403, 404, 412, 413, 423, 507].includes(status);
        return navigator.onLine && !isFinal;
      },
      storeFingerprintForResuming: false,
      onProgress: (sent) => { bar.value = sent; },
      onSuccess: () => end(null),
      onError: (error) => {
        if (navigator.onLine) end(error);
        else addEventListener("online", () => upload.start(), {once: true});
      },
    });
    upload.start();
  }

  // --- drag and drop -----------------------------------------------------------------------------------

  // What cannot be read has no file in ``found``: the others are uploaded all the same.
  async function walk(entry, found) {
    const path = entry.fullPath.slice(1);
    if (entry.isFile) {
      found.push([await new Promise((resolve) => entry.file(resolve, () => resolve(null))), path]);
    } else {
      const reader = entry.createReader(), before = found.length;
      for (;;) {
        const part = await new Promise((resolve) => reader.readEntries(resolve, () => resolve(null)));
        if (!part) found.push([null, path]);
        if (!part?.length) break;
        for (const each of part) await walk(each, found);
      }
      if (found.length === before) found.push([EMPTY_FOLDER, path]);
    }
  }

  const rowUnder = (event) => event.target.closest?.("[data-into]");
  function point(target) {
    for (const each of document.querySelectorAll(".dropping")) each.classList.toggle("dropping", each === target);
    target?.classList.add("dropping");
  }

  const hasFiles = (event) => event.dataTransfer?.types.includes("Files") && find("[data-upload]");
  document.addEventListener("dragover", (event) => {
    if (!hasFiles(event)) return;
    event.preventDefault();
    point(rowUnder(event) ?? document.body);
  });
  document.addEventListener("dragleave", (event) => {
    if (!event.relatedTarget) point(null);
  });
  document.addEventListener("drop", async (event) => {
    point(null);
    if (!hasFiles(event)) return;
    event.preventDefault();
    const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    const found = [], target = rowUnder(event)?.dataset.into ?? folder();  // the user may open another folder meanwhile
    for (const entry of entries) await walk(entry, found);
    add(found, target);
  });
  addEventListener("beforeunload", (event) => { if (!isIdle()) event.preventDefault(); });
})();
