// Renders the view that the URL names.

import { logIn, messageOf, session } from "./api.js";
import { loggedIn } from "./connect.js";
import { h, patch } from "./dom.js";
import { redraw, start } from "./live.js";
import { dialogs } from "./parts/dialog.js";
import { loggedOut, shell } from "./parts/shell.js";
import { empty, failure, loading } from "./parts/ui.js";
import { followSwarm, swarm } from "./swarm.js";
import { currentPlace, href } from "./urls.js";
import { overview } from "./views/overview.js";

const PRELOAD_MS = 2000;

/** @typedef {(place: Place) => View} Render */
/** The other views are loaded when one is opened, or a moment after the overview. @type {Map<string, Render> | undefined} */
let views;
let hasAskedForViews = false;
let preload = 0;
let loadError = "";

async function loadViews() {
  if (hasAskedForViews) return;
  hasAskedForViews = true;
  try {
    views = (await import("./views/table.js")).VIEWS;
  } catch (error) {
    loadError = messageOf(error);
  }
  redraw();
}

/** @param {Place} place @returns {View} */
function viewOf(place) {
  if (place.section) loadViews();
  if (!swarm.status) return { title: "Connecting", content: !swarm.error && loading("Connecting to the swarm") };
  if (!preload) preload = setTimeout(loadViews, PRELOAD_MS);
  if (!place.section) return overview();
  if (!views) return { title: "Loading", content: loadError ? failure("Reload the page", loadError) : loading() };
  const link = h("a", { href: href() }, "Go to the overview");
  return views.get(place.section)?.(place) ?? { title: "Not found", content: empty("There is no such page", link) };
}

function render() {
  const root = /** @type {HTMLElement} */ (document.getElementById("app"));
  if (session.state === "logged-out") {
    document.title = "Log in · swarmd";
    patch(root, [loggedOut()]);
    return;
  }
  followSwarm();
  const place = currentPlace();
  const view = viewOf(place);
  document.title = `${view.title} · swarmd`;
  patch(root, [shell(place, view.content), dialogs()]);
  for (const dialog of root.querySelectorAll("dialog")) if (!dialog.open) dialog.showModal();
}

let shown = currentPlace();
addEventListener("hashchange", () => {
  if (location.hash.startsWith("#login=")) logIn();
  const place = currentPlace();
  if (place.section !== shown.section || place.name !== shown.name) {
    scrollTo(0, 0);
    document.querySelector("main")?.focus({ preventScroll: true });
  }
  shown = place;
  redraw();
});

addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || event.target instanceof HTMLInputElement || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
});

loggedIn.then(() => start(render));
