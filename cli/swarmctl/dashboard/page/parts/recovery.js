// The dialog that recovers a lost node: the managers' plan, then the progress and the outcome. It is loaded on first use.

import { explained, request, resource } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, sentence } from "../format.js";
import { redraw } from "../live.js";
import { now, swarm } from "../swarm.js";
import { href } from "../urls.js";
import { close, open, show } from "./dialog.js";
import { badge, bar, command, loaded, loading, muted, notice, table, when } from "./ui.js";

/** An outcome is final, and reading a success makes the manager ask the nodes. */
const ENDED_SECONDS = 86400;

/** @typedef {{nodeId: string, plan?: RecoveryPlan, since?: number, error: string, isSending: boolean, isOpen: () => boolean}} Recovery */

/** @param {string} nodeId */
export function openRecovery(nodeId) {
  /** @type {Recovery} */
  const recovery = { nodeId, error: "", isSending: false, isOpen: open(() => content(recovery)) };
  send(recovery);
}

/** Starts the confirmed plan, or without one asks for a plan. @param {Recovery} recovery @param {RecoveryPlan} [confirmed] */
async function send(recovery, confirmed) {
  if (recovery.isSending) return;
  Object.assign(recovery, { plan: confirmed, isSending: true, error: "" });
  redraw();
  const path = `actions/nodes/${recovery.nodeId}/${confirmed ? "recover" : "plan-recovery"}`;
  try {
    recovery.plan = await request(path, { Confirm: confirmed?.Confirm });
    recovery.since = now();
  } catch (error) {
    Object.assign(recovery, { plan: undefined, error: sentence(explained(error)) });
    if (confirmed && !recovery.isOpen()) show({ text: `Recover ${confirmed.Node}`, warnings: [recovery.error] });
  }
  recovery.isSending = false;
  redraw();
}

/** @param {string} id @param {number} [since] @returns {import("../api.js").Resource<OperationStatus>} */
const statusOf = (id, since) =>
  resource(`/swarmd/operations/recovery/${id}?since=${since}`, {
    seconds: ({ State }) => (["running", "paused"].includes(State) ? 1 : ENDED_SECONDS),
  });

/** @param {RecoveryPlan} plan */
const volumeTable = (plan) =>
  table(plan.Volumes, ({ Name }) => Name, {
    Volume: ({ Name }) => h("span.name", {}, Name),
    Services: ({ Services }) => Services.join(", "),
    From: ({ Source, BackupID, FromNode }) =>
      Source === "backup" ? `backup ${BackupID.slice(0, 12)}` : FromNode ? `${Source} on ${FromNode}` : Source,
    "Data as of": ({ DataAt }) => DataAt && [when(DataAt), h("p.reason", {}, DataAt.replace(/\.\d+/, ""))],
    To: ({ To }) => To || "other replicas' nodes",
  });

/** @param {RecoveryPlan} plan */
function consequences({ Volumes, Migrations, Remaining }) {
  const sentences = [
    Volumes.some(({ DataAt, InPlace }) => DataAt && !InPlace) && "Writes after that time are lost.",
    ...Migrations.map((name) => `The migration ${name} ran later, and will run again.`),
    Remaining > 0 && `Recover the node again afterwards, for ${count(Remaining, "more volume")}.`,
  ];
  return h("p", {}, sentences.filter(Boolean).join(" "));
}

/** @param {OperationRow} row */
function step(row) {
  const isRunning = row.State === "running";
  const amount = isRunning && row.Unit === "bytes" && row.Total > 0 && `, ${bytes(row.Done)} of ${bytes(row.Total)}`;
  const [task] = row.LogTasks;
  return h(
    "li",
    { key: row.Name },
    h("div", {}, badge(isRunning ? "pending" : row.State, row.Name), " ", muted(row.Text, amount)),
    isRunning && row.Total > 0 && bar(row.Name, row.Done / row.Total, "busy"),
    row.Error && h("p.cause", {}, row.Error),
    task && row.State === "failed" && h("a", { href: href("tasks", task), onclick: close }, "Show the task's log"),
  );
}

/** @param {OperationStatus} status */
function outcome({ State, Reason, WaitsFor }) {
  if (State === "succeeded") return notice("good", "Recovered", sentence(Reason));
  if (State === "paused") return notice("warn", "The recovery is blocked", sentence(Reason));
  if (State !== "running") return notice("bad", "The recovery failed", sentence(Reason));
  const waits = WaitsFor.map((what) => `Waiting for ${what}. `);
  return notice("busy", "Recovering", waits, "The recovery continues if you close this dialog.");
}

/** @param {OperationStatus} status */
const progress = (status) => [
  h("ul.steps", { "aria-label": "Progress" }, status.Rows.filter((row) => !row.Parent || row.Error).map(step)),
  status.Notes.map((note) => h("p", {}, note)),
  h("div", { role: "status" }, outcome(status)),
];

/** The button for the next step, if there is one. @param {Recovery} recovery @param {string} [state] */
function nextButton(recovery, state) {
  const { plan, error, isSending } = recovery;
  if (plan?.Volumes.length && !plan.ID) {
    const props = { key: "send", type: "button", onclick: () => send(recovery, plan) };
    return h("button.button.danger", props, isSending ? "Sending…" : "Recover");
  }
  const hasMore = Boolean(error || state === "failed" || (state === "succeeded" && plan?.Remaining));
  return hasMore && h("button.button", { key: "plan", type: "button", onclick: () => send(recovery) }, "Plan again");
}

/** @param {Recovery} recovery */
function content(recovery) {
  const { nodeId, plan, error } = recovery;
  const status = plan?.ID ? statusOf(plan.ID, recovery.since) : undefined;
  const warnings = new Set([...(plan?.Warnings ?? []), ...(status?.data?.Warnings ?? [])]);
  const isAsking = Boolean(plan?.Volumes.length && !plan.ID && !recovery.isSending);
  return h(
    "form.wide",
    {},
    h("h2", { id: "question" }, `Recover ${plan?.Node ?? swarm.nodes.get(nodeId)?.Name ?? nodeId}`, isAsking && "?"),
    !plan && (error ? notice("bad", "Error", error) : loading("Planning")),
    plan && (plan.Volumes.length ? volumeTable(plan) : h("p", {}, "The node has no volumes to recover.")),
    plan && !status && consequences(plan),
    [...warnings].map((text) => notice("warn", "Warning", sentence(text))),
    status && loaded(status, "the progress", progress),
    h("div.field", {}, "Equivalent command", command("node", "recover", nodeId)),
    h(
      "div.actions",
      {},
      h("button.button", { type: "button", autofocus: true, onclick: close }, isAsking ? "Cancel" : "Close"),
      nextButton(recovery, status?.data?.State),
    ),
  );
}
