"use strict";
const PAUSE_MS = 1000;
// The fetch timeout: longer than the agent waits for the other members and their journals.
const LIMIT_MS = 5000;
let updated = Date.now() - Number(document.body.dataset.age);
const shown = new Map([...document.querySelectorAll("[data-part]")].map((part) => [part.id, part.outerHTML]));
document.body.classList.add("scripted");

// Parts that have not changed stay in place, so that they keep their selection and focus.
function show(page) {
  for (const part of page.querySelectorAll("[data-part]")) {
    if (shown.get(part.id) === part.outerHTML) continue;
    shown.set(part.id, part.outerHTML);
    document.getElementById(part.id)?.replaceWith(part);
  }
  document.title = page.title;
  updated = Date.now() - Number(page.body.dataset.age);
}

async function update() {
  try {
    // The origin leaves out a user name and password, which fetch would refuse.
    const response = await fetch(location.origin + location.pathname, { signal: AbortSignal.timeout(LIMIT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok || !page.getElementById("verdict")) throw new Error("not the status page");
    show(page);
    document.body.classList.remove("stale");
  } catch {
    document.body.classList.add("stale");
    document.title = "No response";
  }
}

function showAge() {
  const seconds = Math.max(0, Math.floor((Date.now() - updated) / 1000));
  const age = seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;
  document.getElementById("age").textContent = seconds < 3 ? "Updated just now" : `Updated ${age} ago`;
}

async function watch() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    // A hidden tab does not refresh, so it causes no requests to the cluster.
    if (!document.hidden) await update();
    showAge();
  }
}

document.addEventListener("click", async ({ target }) => {
  if (!target.matches(".command button")) return;
  const code = target.previousElementSibling;
  getSelection().selectAllChildren(code);
  // Browsers offer navigator.clipboard only over HTTPS and on localhost.
  const written = await navigator.clipboard?.writeText(code.textContent).then(() => true, () => false);
  target.textContent = written || document.execCommand("copy") ? "Copied" : "Selected";
  setTimeout(() => (target.textContent = "Copy"), 2000);
});
document.addEventListener("visibilitychange", showAge);
showAge();
watch();
