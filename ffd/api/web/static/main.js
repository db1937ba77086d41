// Show the view that the URL names. A view is a function that returns its elements, and keeps them up to date until
// its signal aborts.

import { get, poll } from "./api.js";
import { clusterView } from "./cluster.js";
import { compareView } from "./compare.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { path } from "./router.js";
import { runView } from "./run.js";
import { runsView } from "./runs.js";
import { schedulesView } from "./schedules.js";
import { canSignOut, signOut } from "./session.js";
import { empty, link } from "./widgets.js";

const page = /** @type {HTMLElement} */ (document.getElementById("page"));
let current = new AbortController();
let currentPath = "";

/** @param {AbortSignal} signal */
function view(signal) {
  const [area = "runs", ref, section, task] = path();
  if (area === "runs" && !ref) return runsView(signal);
  if (area === "runs" && (!section || (section === "tasks" && task))) return runView(signal, ref, task);
  if (area === "compare") return compareView(signal);
  if (area === "schedules") return schedulesView(signal);
  if (area === "cluster") return clusterView(signal);
  return empty("There is no such page. ", link("#/runs", "Show all runs"));
}

function show() {
  const focused = identify(document.activeElement);
  const isSamePage = currentPath === path().join("/");
  currentPath = path().join("/");
  current.abort();
  current = new AbortController();
  page.removeAttribute("data-ready");
  page.style.minHeight = isSamePage ? `${scrollY + innerHeight - page.offsetTop}px` : ""; // keeps the scroll position
  page.replaceChildren(view(current.signal));
  if (!isSamePage) scrollTo(0, 0);
  const area = ["schedules", "cluster"].find((each) => each === path()[0]) ?? "runs";
  for (const each of document.querySelectorAll(".top nav a")) {
    each.ariaCurrent = each.getAttribute("href") === `#/${area}` ? "page" : null;
  }
  if (focused) restoreFocus(focused, current.signal);
}

/** Name a control of the page in a way that also finds it in the next view. @param {Element | null} element */
function identify(element) {
  if (!element || element === page || !page.contains(element)) return "";
  return `${element.tagName} ${element.getAttribute("name") ?? element.textContent}`;
}

/** Move the focus back to a control once the new view has it, unless the user moves on. @param {string} name @param {AbortSignal} signal */
function restoreFocus(name, signal) {
  const observer = new MutationObserver(attempt);
  function attempt() {
    if (signal.aborted || document.activeElement !== page) return observer.disconnect();
    const controls = /** @type {NodeListOf<HTMLElement>} */ (page.querySelectorAll("a, input, select, button"));
    [...controls].find((each) => identify(each) === name)?.focus({ preventScroll: true });
  }
  page.focus({ preventScroll: true });
  observer.observe(page, { childList: true, subtree: true });
  attempt();
}

async function showAccount() {
  /** @type {Api.Caller | undefined} */
  let caller;
  try {
    caller = await get("whoami", {});
  } finally {
    // A user whom the daemon has blocked, or who cannot reach it, must still be able to sign out.
    patch(
      /** @type {HTMLElement} */ (document.getElementById("account")),
      caller && h("span", { class: "muted" }, format.user(caller.name, caller.display_name)),
      canSignOut() && h("button", { type: "button", onclick: () => signOut() }, "Sign out"),
    );
  }
  return Infinity;
}

document.getElementById("skip")?.addEventListener("click", () => page.focus());
addEventListener("hashchange", show);
show();
poll(new AbortController().signal, showAccount);
