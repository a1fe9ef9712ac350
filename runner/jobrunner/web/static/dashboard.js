// Selects jobs, and says whether the page is live. Every page also works without scripts.
const boxes = () => [...document.querySelectorAll("input[type=checkbox][name=job_id]")];

document.addEventListener("change", ({ target }) => {
  const all = document.getElementById("select-all");
  if (!all) return;
  if (target === all) boxes().forEach((box) => (box.checked = all.checked));
  all.checked = boxes().every((box) => box.checked);
});

// Below a rate and its burst, a form says what the typed values will allow.
function showAllowances() {
  for (const copy of document.querySelectorAll("[data-field]")) {
    const text = copy.closest("form").elements[copy.dataset.field].value.trim();
    copy.textContent = text || copy.dataset.empty;
    if (copy.dataset.field.includes("rate")) copy.parentElement.hidden = ["", "none"].includes(text.toLowerCase());
  }
}
for (const name of ["input", "pageshow"]) addEventListener(name, showAllowances);

const OVERDUE_MS = 15_000; // three refreshes
const OVERLOAD_PAUSE_MS = 30_000;
const LABELS = { live: "Live", off: "Live off", paused: "Paused", stale: "Out of date" };
const NO_ANSWER = "The server does not answer, or you need to log in again.";

let updatedAt = Date.now();
let expectedSince = updatedAt;
let retryAt = 0;
let problem = "";

// A refresh must not move rows while jobs are selected.
const isSelecting = () => boxes().some((box) => box.checked);

function currentState() {
  if (!document.querySelector("[hx-get]")) return "off";
  if (problem) return "stale";
  if (!document.querySelector("main[hx-get]")) return "off"; // only a search goes on
  if (isSelecting()) return "paused";
  // No event reports a request that hangs, or a computer that was asleep.
  return Date.now() - expectedSince > OVERDUE_MS ? "stale" : "live";
}

// Screen readers announce every change, even one to the same text.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function showState() {
  if (isSelecting()) expectedSince = Date.now();
  const state = currentState();
  const button = document.querySelector(".live");
  if (button) {
    button.dataset.state = state;
    button.setAttribute("aria-pressed", state !== "off");
    setText(button, LABELS[state]);
  }
  const notice = document.getElementById("stale");
  notice.hidden = state !== "stale";
  setText(notice.querySelector("time"), `${new Date(updatedAt).toISOString().slice(0, 19).replace("T", " ")} UTC`);
  setText(notice.querySelector("span"), problem || "The server has not answered yet.");
}

// Returns why an answer must not replace the page, or "". Our own login form and "Not found" may.
function problemOf(response, page) {
  const main = page.querySelector("main[data-dashboard]");
  if (!main) {
    const isLogin = response.redirected || [401, 403].includes(response.status);
    return isLogin ? "You may need to log in again." : `The server answered with HTTP ${response.status}.`;
  }
  const hasFailed = response.status === 403 || response.status >= 500;
  return hasFailed ? main.querySelector("[role=alert]").textContent : "";
}

document.addEventListener("htmx:before:request", (event) => {
  if (isSelecting() || Date.now() < retryAt || !event.target.hasAttribute("hx-get")) event.preventDefault();
});

document.addEventListener("htmx:after:request", (event) => {
  const { response, text } = event.detail.ctx;
  const page = new DOMParser().parseFromString(text, "text/html");
  problem = problemOf(response.raw, page);
  if (response.status === 504) retryAt = Date.now() + OVERLOAD_PAUSE_MS;
  if (problem || isSelecting()) {
    event.preventDefault();
    return;
  }
  updatedAt = Date.now();
  expectedSince = updatedAt;
  // A refresh replaces only <main>, and a page that was opened during an outage lacks the rest.
  if (["header", ".live"].some((part) => page.querySelector(part) && !document.querySelector(part))) location.reload();
  if (!page.querySelector(".live")) document.querySelector(".live")?.remove();
  if (!page.querySelector("header")) { // the session has ended
    document.querySelectorAll("header, #result").forEach((part) => part.remove());
    document.title = page.title;
  }
});

document.addEventListener("htmx:error", () => (problem = NO_ANSWER));
for (const name of ["htmx:finally:request", "change", "visibilitychange"]) document.addEventListener(name, showState);
setInterval(showState, 1000);
showState();
