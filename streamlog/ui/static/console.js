// The console's only script. The server renders every page; this polls the current one, patches it in place,
// and adds tooltips, dragging, completion and keys. Data reaches the document only as nodes or as text.

const POLL_MS = 1000;
const TOAST_MS = 6000;
const DOUBLE_CLICK_MS = 600;
const DOUBLE_CLICK_PIXELS = 8;
const CARD_GAP_PIXELS = 12;
const byId = (id) => document.getElementById(id);

function element(name, text, className = "") {
  return Object.assign(document.createElement(name), { textContent: text, className });
}

function overlay(svg, name, className) {
  const node = document.createElementNS(svg.namespaceURI, name);
  node.setAttribute("class", className);
  node.dataset.keep = "";
  return svg.appendChild(node);
}

let toastTimer;
function toast(text, color) {
  clearTimeout(toastTimer);
  Object.assign(byId("toast"), { textContent: text, className: `notice ${color}`, hidden: !text });
  if (color === "good") toastTimer = setTimeout(() => (byId("toast").hidden = true), TOAST_MS);
}

// -- Patching. Nodes are kept and updated, which preserves focus, typed text, selections and open menus.

function patch(old, fresh) {
  if (old.isEqualNode(fresh) || old.hasAttribute?.("data-keep")) return;
  if (old.nodeType !== Node.ELEMENT_NODE) return void (old.nodeValue = fresh.nodeValue);
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && name !== "style" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const keyOf = (node) => `${node.nodeName} ${node.getAttribute?.("id") ?? ""}`;
  const unused = new Map();
  for (const node of old.childNodes) {
    if (!unused.has(keyOf(node))) unused.set(keyOf(node), []);
    unused.get(keyOf(node)).push(node);
  }
  const pairs = [...fresh.childNodes].map((node) => [unused.get(keyOf(node))?.shift(), node]);
  for (const node of [...unused.values()].flat()) {
    if (!node.hasAttribute?.("data-keep")) node.remove();
  }
  let next = old.firstChild;
  for (const [kept, node] of pairs) {
    if (kept) patch(kept, node);
    if (kept && kept === next) next = next.nextSibling;
    else old.insertBefore(kept ?? node, next);
  }
}

// -- Holding still. While the pointer is on the lists of a live page, an update must not move what the user aims at.

let pointer;
for (const type of ["pointerover", "pointermove"]) document.addEventListener(type, (event) => (pointer = event));
document.documentElement.addEventListener("pointerleave", () => (pointer = null));

function isAiming() {
  if (!pointer || !document.querySelector("#live, #follow.active")) return false; // other pages only await a result
  return [...document.querySelectorAll(".card:has(table), .card.list, .menu[open] .popup")].some((list) => {
    const { left, right, top, bottom } = list.getBoundingClientRect();
    const { clientX: x, clientY: y } = pointer;
    return left <= x && x <= right && top - CARD_GAP_PIXELS <= y && y <= bottom + CARD_GAP_PIXELS;
  });
}

// Describes everything that can be clicked, by what it acts on and by where it is.
function targetsIn(root) {
  const targets = [...root.querySelectorAll("a, button, summary, input, select, tr:has([data-row])")];
  return targets.filter((target) => target.checkVisibility()).map((target) => {
    const { x, y, width, height } = target.getBoundingClientRect();
    const action = target.getAttribute("href") ?? target.getAttribute("value");
    return [target.closest("[id]").id, target.nodeName, action, ...[x, y, width, height].map(Math.round)].join();
  });
}

// Tries a change on an invisible copy of the page's content.
function movesTargets(change) {
  const main = byId("main");
  const copy = main.cloneNode(true);
  const width = `${main.getBoundingClientRect().width}px`;
  Object.assign(copy.style, { position: "fixed", top: 0, left: 0, width, visibility: "hidden" });
  document.body.append(copy);
  const [before, height] = [targetsIn(copy), copy.offsetHeight];
  change(copy);
  const after = new Set(targetsIn(copy));
  const scrollsBack = scrollY > 0 && copy.offsetHeight < Math.min(height, scrollY + innerHeight);
  copy.remove();
  return scrollsBack || before.some((target) => !after.has(target));
}

// Applies the whole update if that moves no target, and otherwise the parts of it that move none.
function patchInPlace(main, fresh) {
  if (!movesTargets((copy) => patch(copy, fresh.cloneNode(true)))) return patch(main, fresh);
  [...main.children].forEach((part, index) => {
    const update = part.id && [...fresh.children].find(({ id }) => id === part.id);
    if (!update || part.isEqualNode(update)) return;
    if (!movesTargets((copy) => patch(copy.children[index], update.cloneNode(true)))) patch(part, update);
  });
  byId("live")?.replaceChildren("Lists wait for the pointer to leave");
  byId("live")?.classList.replace("good", "warn");
}

// Replaces an item that an action has removed by a faded copy of the same size, in which nothing can be clicked.
function leaveGap(item) {
  const gap = element("div", "", `${item.className} gap ${item.matches("tr") ? "cells" : ""}`);
  for (const target of item.querySelectorAll("a, button")) {
    const { width, height } = target.getBoundingClientRect();
    const stub = element("span", target.matches("a") ? target.textContent : "", target.className);
    if (target.matches("button")) Object.assign(stub.style, { display: "inline-flex", width: `${width}px`, height: `${height}px` });
    target.replaceWith(stub);
  }
  gap.style.height = `${item.getBoundingClientRect().height}px`;
  gap.append(...item.childNodes);
  item.replaceWith(gap);
}

// -- Loading. `item` is the row or card whose button has led to a visit.

let requests = 0;
async function load(url, purpose, item) {
  const number = ++requests;
  const response = await fetch(url, { headers: { "X-Console": purpose } });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (number !== requests) return; // the user has moved on
  if (!page.querySelector("nav")) throw new Error(page.querySelector("main")?.textContent);
  const focused = document.activeElement;
  const hasRemovedItem = item?.isConnected && !page.getElementById(item.id);
  const holdsStill = (purpose === "poll" || hasRemovedItem) && isAiming();
  if (holdsStill && hasRemovedItem) leaveGap(item);
  patch(document.querySelector("nav"), page.querySelector("nav"));
  (holdsStill ? patchInPlace : patch)(byId("main"), page.querySelector("main"));
  if (focused.isConnected && document.activeElement !== focused) focused.focus({ preventScroll: true });
  document.title = page.title;
  if (byId("outcome") && byId("outcome").dataset.run !== listedRun) listSources();
  return page;
}

let isVisiting = false;
async function visit(url, replace = false, item = null) {
  isVisiting = true;
  try {
    const page = await load(url, "visit", item);
    if (!page) return;
    history[replace ? "replaceState" : "pushState"](null, "", url);
    closeMenus();
    toast(page.getElementById("toast").textContent, "good");
  } catch {
    location.assign(url);
  } finally {
    isVisiting = false;
  }
}

let isOffline = false;
async function poll() {
  const started = performance.now();
  const url = byId("main").dataset.poll;
  if (url && !document.hidden && !isVisiting) {
    try {
      await load(url, "poll");
      if (isOffline) toast("", "good");
      isOffline = false;
    } catch {
      isOffline = true;
      byId("live")?.replaceChildren("Not updating");
      byId("live")?.classList.replace("good", "bad");
      toast("The console is not responding. Its cluster may have been closed. This page shows the last state.", "bad");
    }
  }
  setTimeout(poll, isOffline ? 5 * POLL_MS : Math.max(POLL_MS / 4, started + POLL_MS - performance.now()));
}

// -- Forms, links and menus

function closeMenus(except) {
  for (const menu of document.querySelectorAll(".menu[open]")) if (menu !== except) menu.open = false;
}

document.addEventListener("toggle", ({ target }) => {
  if (target.matches(".card .menu[open]")) target.querySelector(".popup").scrollIntoView({ block: "nearest" });
}, { capture: true });

// An action can finish between the two clicks of a double click. The second one would then hit whatever has taken
// the button's place, such as Start after Crash, so it is dropped. `detail` is 0 for the keyboard.
let actionClick;
document.addEventListener("click", (event) => {
  if (!event.detail) return;
  const isNear = actionClick && Math.hypot(event.clientX - actionClick.clientX, event.clientY - actionClick.clientY) < DOUBLE_CLICK_PIXELS;
  if (isNear && (event.detail > 1 || event.timeStamp - actionClick.timeStamp < DOUBLE_CLICK_MS)) {
    event.preventDefault();
    event.stopImmediatePropagation();
    actionClick = event;
  } else {
    actionClick = event.target.closest("form[method=post] button") && event;
  }
}, { capture: true });

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (form.isSending) return;
  form.isSending = true;
  try {
    const action = event.submitter?.getAttribute("formaction") ?? form.getAttribute("action");
    const body = new URLSearchParams(new FormData(form, event.submitter));
    const response = await fetch(action, { method: "POST", body, headers: { "X-Console": "form" } });
    const result = await response.json();
    if (result.error) toast(result.error, "bad");
    else if (new URL(result.location, location).pathname !== location.pathname) location.assign(result.location);
    else await visit(result.location, !result.location.startsWith("/sql"), form.closest("tr[id], [data-item]"));
  } catch {
    toast("The console did not accept the request. Reload the page to see whether it had any effect.", "bad");
  } finally {
    form.isSending = false;
  }
});

document.addEventListener("click", (event) => {
  const { target } = event;
  closeMenus(target.closest("details"));
  if (target.closest("#toast") && getSelection().isCollapsed) toast("", "good");
  const copy = target.closest("[data-copy], [data-copy-link]");
  if (copy) {
    const text = copy.dataset.copy ? byId(copy.dataset.copy).textContent : location.origin + copy.dataset.copyLink;
    navigator.clipboard.writeText(text).then(() => toast("Copied.", "good"), () => toast(text, "blue"));
  }
  const link = target.closest("a[data-soft]");
  if (link && !(event.ctrlKey || event.metaKey || event.shiftKey)) {
    event.preventDefault();
    visit(link.getAttribute("href"));
  } else if (!target.closest("a, button") && getSelection().isCollapsed) {
    target.closest("tr")?.querySelector("[data-row]")?.click();
  }
});

addEventListener("popstate", () => location.hash === "#main" || location.reload());

document.addEventListener("keydown", (event) => {
  const { target, key } = event;
  if (key === "Escape") {
    const menu = document.querySelector(".menu[open]");
    if (menu) menu.querySelector("summary").focus(), closeMenus();
    else byId("close-detail")?.click();
  } else if (key === "Enter" && (event.ctrlKey || event.metaKey) && target.matches("textarea")) {
    event.preventDefault();
    target.form.requestSubmit();
  } else if (target.matches("input, textarea, select") || event.ctrlKey || event.metaKey || event.altKey) {
    return;
  } else if (key === "/") {
    event.preventDefault();
    byId("jump").focus();
  } else if (key === "j" || key === "k") {
    const rows = [...document.querySelectorAll("[data-row][data-soft]")];
    const current = rows.includes(target) ? target : document.querySelector("[aria-selected] [data-row]");
    const next = rows[rows.indexOf(current) + (key === "j" ? 1 : -1)];
    next?.focus(), next?.click();
  }
});

async function json(url) {
  try {
    const data = await (await fetch(url, { headers: { "X-Console": "poll" } })).json();
    return data.error ? null : data;
  } catch {
    return null; // suggestions are optional, and polling reports a console that has stopped
  }
}

document.addEventListener("input", async ({ target }) => {
  const format = target.dataset.format && target.form.elements[target.dataset.format];
  if (format?.value === "null" && target.value) format.value = "text";
  if (target.id === "statement") suggest(target);
  if (target.id === "source-filter") filterSources();
  if (target.id === "jump") {
    const typed = target.value;
    const found = await json(`/jump.json?q=${encodeURIComponent(typed)}`);
    if (!found || typed !== target.value) return;
    byId("names").replaceChildren(...found.results.slice(0, 10).map((one) => new Option(one.kind, one.name)));
  }
});

// -- Charts

const xOf = (svg, event) => new DOMPoint(event.clientX, 0).matrixTransform(svg.getScreenCTM().inverse()).x;

let cursor;
document.addEventListener("pointermove", (event) => {
  const svg = event.target.closest?.("svg[data-tips]");
  const [series, rows] = svg ? JSON.parse(svg.dataset.tips) : [[], []];
  const tip = byId("tip");
  cursor?.remove();
  tip.hidden = !rows.length;
  if (tip.hidden) return;
  const x = xOf(svg, event);
  const [at, heading, ...values] = rows.reduce((a, b) => (Math.abs(b[0] - x) < Math.abs(a[0] - x) ? b : a));
  cursor = overlay(svg, "path", "cursor");
  cursor.setAttribute("d", `M${at} 12V${svg.viewBox.baseVal.height - 26}`);
  tip.replaceChildren(heading);
  series.forEach(([label, color], index) => {
    tip.appendChild(element("div", "", color)).append(element("b", label), element("span", values[index]));
  });
  const left = event.clientX - tip.offsetWidth - 14;
  tip.style.left = `${left > svg.getBoundingClientRect().left ? left : event.clientX + 14}px`;
  tip.style.top = `${event.clientY - tip.offsetHeight / 2}px`;
});

document.addEventListener("pointerdown", (down) => {
  const svg = down.target.closest?.("svg[data-drag]");
  if (!svg || down.button !== 0) return;
  const [left, right, startMs, stepMs, count] = svg.dataset.drag.split(" ").map(Number);
  const width = (right - left) / count;
  const barOf = (event) => Math.max(0, Math.min(count - 1, Math.floor((xOf(svg, event) - left) / width)));
  const anchor = barOf(down);
  const range = (event) => [Math.min(anchor, barOf(event)), Math.max(anchor, barOf(event)) + 1];
  const band = overlay(svg, "path", "selection");
  svg.setPointerCapture(down.pointerId);
  svg.onpointermove = (event) => {
    const [first, end] = range(event);
    band.setAttribute("d", `M${left + first * width} 4H${left + end * width}V62H${left + first * width}z`);
  };
  svg.onpointercancel = () => band.remove();
  svg.onpointerup = (event) => {
    const url = new URL(svg.dataset.href, location);
    const [since, until] = range(event).map((bar) => startMs + bar * stepMs);
    url.searchParams.set("since", since);
    url.searchParams.set("until", until);
    location.assign(url);
  };
});

// -- SQL completion. The names of a source's columns are fetched once it appears after FROM or JOIN.

const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
const names = new Map();
function namesOf(source) {
  if (!names.has(source)) names.set(source, json(`/sql/names.json?source=${encodeURIComponent(source)}`));
  return names.get(source);
}

async function suggest(editor) {
  const text = editor.value;
  const before = text.slice(0, editor.selectionStart);
  const word = /["\p{L}_][\p{L}\p{N}_.-]*$/u.exec(before.slice(-200))?.[0].replace(/^\w+\./, "") ?? "";
  const stem = word.replace('"', "").toLowerCase();
  const known = (await namesOf("")) ?? [];
  const used = [...text.matchAll(/\b(?:from|join)\s+"?([\w.-]+)/gi)].map((found) => found[1].toLowerCase());
  const sources = known.filter(([name, kind]) => kind !== "function" && used.includes(name.toLowerCase()));
  const columns = await Promise.all(sources.slice(0, 4).map(([name]) => namesOf(name)));
  if (text !== editor.value) return;
  const isInString = before.split("'").length % 2 === 0;
  const fits = ([name]) => name.toLowerCase().startsWith(stem) && name.toLowerCase() !== stem;
  const found = stem && !isInString ? [...new Map([...columns.flatMap((one) => one ?? []), ...known].filter(fits))] : [];
  byId("completions").replaceChildren(...found.slice(0, 6).map(([name, kind], index) => {
    const option = Object.assign(element("span", name), { role: "option", ariaSelected: index === 0 });
    const isPlain = kind === "keyword" || /^[A-Za-z_]\w*$/.test(name);
    option.append(element("small", kind));
    option.onclick = () => {
      const end = editor.selectionStart;
      editor.setRangeText(isPlain ? name : quoted(name), end - word.length, end, "end");
      editor.focus();
      byId("completions").replaceChildren();
    };
    return option;
  }));
}

byId("statement")?.addEventListener("pointerdown", () => byId("completions").replaceChildren());
byId("statement")?.addEventListener("keydown", (event) => {
  const options = [...byId("completions").children];
  const at = options.findIndex((option) => option.ariaSelected === "true");
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (at < 0 || event.key === "Shift") return;
  if (step) options.forEach((option, index) => (option.ariaSelected = index === (at + step + options.length) % options.length));
  else if (event.key === "Tab" && !event.shiftKey) options[at].click();
  else return byId("completions").replaceChildren();
  event.preventDefault();
});

// -- The list next to the SQL editor. It is reloaded after a statement that may have created or dropped something.

function inserter(name, text, note = "") {
  const button = Object.assign(element("button", "", "plain"), { title: `Insert ${name}` });
  button.append(element("span", text, "clip"), element("small", note, "clip"));
  button.onclick = () => {
    const editor = byId("statement");
    editor.setRangeText(quoted(name), editor.selectionStart, editor.selectionEnd, "end");
    editor.focus();
  };
  return button;
}

function sourceEntry([name, kind]) {
  const [entry, summary] = [element("details", ""), element("summary", "")];
  entry.dataset.name = summary.title = name;
  summary.append(element("span", name, "clip"), element("small", kind));
  entry.append(summary);
  entry.ontoggle = async () => {
    if (!entry.open) return names.delete(name);
    const columns = ((await namesOf(name)) ?? []).map(([column, type]) => inserter(column, column, type));
    while (summary.nextSibling) summary.nextSibling.remove();
    entry.append(inserter(name, `Insert the ${kind}'s name`), ...columns);
    if (!columns.length) entry.append(element("p", "Its columns could not be read.", "faint"));
  };
  return entry;
}

function filterSources() {
  const text = byId("source-filter").value.trim().toLowerCase();
  const internal = new Set(byId("workbench").dataset.internal.split(" "));
  for (const entry of byId("sources").children) {
    const { name } = entry.dataset;
    entry.hidden = text ? !name.toLowerCase().includes(text) : name.startsWith("_") || internal.has(name);
  }
}

let listedRun;
async function listSources() {
  listedRun = byId("outcome")?.dataset.run;
  names.clear();
  const sources = ((await namesOf("")) ?? []).filter(([, kind]) => kind !== "function" && kind !== "keyword");
  byId("sources").replaceChildren(...sources.sort(([a], [b]) => a.localeCompare(b)).map(sourceEntry));
  filterSources();
}

if (byId("sources")) listSources();
if (!byId("toast").hidden) toast(byId("toast").textContent, "good");
setTimeout(poll, POLL_MS / 3);
