// Asks before an action, sends it, and reports the result.

import { messageOf, request, session } from "../api.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { redraw } from "../live.js";
import { swarm } from "../swarm.js";
import { icon } from "./icons.js";
import { command, notice } from "./ui.js";

/**
 * @typedef {object} Action
 * @property {string} name
 * @property {string} label
 * @property {string} title
 * @property {string} text what will happen
 * @property {string} done what the manager has accepted
 * @property {string} path
 * @property {(number: number) => object} body
 * @property {(number: number) => string[]} words the equivalent command
 * @property {{label: string, value: number}} [number] a number to enter
 * @property {boolean} [isDisruptive]
 */

const TOAST_MS = 6000;
/** @typedef {{action: Action, input: string, error: string, isSending: boolean, isOpen: () => boolean}} Question */
/** Renders the content of the open dialog. @type {(() => VNode) | undefined} */
let content;
/** @typedef {{text: string, warnings: string[]}} Toast */
/** @type {Toast | undefined} */
let toast;

/** Opens a dialog. The returned function says whether it is still open. @param {() => VNode} render */
export function open(render) {
  content = render;
  redraw();
  return () => content === render;
}

/** @param {Action} action */
export function confirm(action) {
  const input = String(action.number?.value ?? 0);
  /** @type {Question} */
  const asked = { action, input, error: "", isSending: false, isOpen: open(() => form(asked)) };
}

/** A button that opens the dialog of an action, if this page may act. @param {string} name @param {Child} label @param {() => void} onclick */
export function actionButton(name, label, onclick) {
  if (session.ReadOnly || swarm.client.Role === "view") return null;
  const props = {
    key: name,
    type: "button",
    class: name === "promote" && "primary",
    disabled: Boolean(swarm.error) || !swarm.status?.HasQuorum,
    onclick,
  };
  return h("button.button", props, icon(name), label);
}

export const close = () => document.querySelector("dialog")?.close();

/** @param {Question} asked */
async function send(asked) {
  if (asked.isSending) return;
  Object.assign(asked, { isSending: true, error: "" });
  redraw();
  try {
    const { Warnings } = await request(`actions/${asked.action.path}`, asked.action.body(Number(asked.input)));
    show({ text: asked.action.done, warnings: Warnings });
    if (asked.isOpen()) close();
  } catch (error) {
    asked.error = sentence(messageOf(error));
    if (!asked.isOpen()) show({ text: asked.action.title, warnings: [asked.error] });
  }
  asked.isSending = false;
  redraw();
}

/** A message with warnings stays until it is dismissed. @param {Toast | undefined} message */
export function show(message) {
  toast = message;
  redraw();
  if (message && !message.warnings.length) setTimeout(() => toast === message && show(undefined), TOAST_MS);
}

/** @param {Question} asked */
function form(asked) {
  const { action } = asked;
  /** @param {{target: HTMLInputElement}} event */
  const oninput = (event) => {
    asked.input = event.target.value;
    redraw();
  };
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    send(asked);
  };
  const input = { type: "number", min: 0, step: 1, required: true, autofocus: true, value: asked.input, oninput };
  return h(
    "form",
    { onsubmit },
    h("h2", { id: "question" }, action.title),
    h("p", {}, action.text),
    action.number && h("label.field", {}, action.number.label, h("input", input)),
    h("div.field", {}, "Equivalent command", command(...action.words(Number(asked.input)))),
    asked.error && notice("bad", "Error", asked.error),
    h(
      "div.actions",
      {},
      h(
        "button.button",
        { type: "button", autofocus: !action.number, onclick: close },
        asked.isSending ? "Close" : "Cancel",
      ),
      h(
        "button.button",
        { key: "send", type: "submit", class: action.isDisruptive ? "danger" : "primary" },
        asked.isSending ? "Sending…" : action.label,
      ),
    ),
  );
}

export function dialogs() {
  const onclose = () => {
    content = undefined;
    redraw();
  };
  const dialog = content && h("dialog", { "aria-labelledby": "question", onclose }, content());
  const dismiss = h(
    "button.quiet",
    { type: "button", "aria-label": "Dismiss", onclick: () => show(undefined) },
    icon("close"),
  );
  const message =
    toast &&
    h(
      "div.toast",
      {},
      notice(
        toast.warnings.length ? "warn" : "good",
        toast.text,
        toast.warnings.map((text) => h("p", {}, text)),
      ),
      dismiss,
    );
  return h("div.overlays", {}, dialog, h("div.toasts", { role: "status" }, message));
}
