// The render loop. A view asks for what it needs with subscribe(); whatever no view asks for any more is stopped, and
// so is everything while the page is hidden.

/** @type {Map<string, {state: unknown, stop: () => void}>} */
const running = new Map();
const used = new Set();
/** @type {(() => void) | undefined} */
let draw;
let isScheduled = false;

document.addEventListener("visibilitychange", () => {
  used.clear();
  if (document.hidden) stopUnused();
  else redraw();
});

/** @param {() => void} render */
export function start(render) {
  draw = render;
  redraw();
}

/** Renders again before the next frame. */
export function redraw() {
  if (isScheduled || !draw) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    used.clear();
    try {
      draw?.();
    } finally {
      stopUnused();
    }
  });
}

function stopUnused() {
  for (const [key, { stop }] of running) {
    if (used.has(key)) continue;
    running.delete(key);
    stop();
  }
}

/**
 * The state of a subscription, which is started on first use.
 * @template T
 * @param {string} key
 * @param {() => {state: T, stop: () => void}} begin
 * @returns {T}
 */
export function subscribe(key, begin) {
  const subscription = running.get(key) ?? begin();
  running.set(key, subscription);
  used.add(key);
  return /** @type {T} */ (subscription.state);
}
