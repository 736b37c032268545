// The failure history of a service.

import { resource } from "../api.js";
import { h } from "../dom.js";
import { clockTime, count, secondsOf, sentence } from "../format.js";
import { swarm } from "../swarm.js";
import { href } from "../urls.js";
import { badge, command, dotted, empty, loaded, muted, nodeLink, when } from "./ui.js";

/**
 * @typedef {object} Failure
 * @property {string} TaskID
 * @property {number | null} Slot
 * @property {string} Time
 * @property {string} State
 * @property {number} Revision
 * @property {string} NodeID
 * @property {string} NodeName
 * @property {number | null} ExitCode
 * @property {boolean} OOMKilled
 * @property {string} Error
 * @property {string} HealthOutput
 * @property {{Time: string, Stream: string, Text: string}[] | null} Log
 */

/** @param {Failure} failure */
function outcome({ State, ExitCode, OOMKilled }) {
  if (OOMKilled) return "Out of memory";
  return ExitCode === null ? sentence(State) : `Exit code ${ExitCode}`;
}

/** @param {string} stream @param {string} time @param {string} text */
const line = (stream, time, text) =>
  h(
    "div.log-line",
    { class: `from-${stream}` },
    h("time", { title: time }, time && clockTime(secondsOf(time))),
    h("span", {}, stream === "notice" ? "healthcheck" : stream),
    h("span.text", {}, text),
  );

/** @param {Failure} failure */
function output({ State, HealthOutput, Log }) {
  const lines = [
    ...(Log ?? []).map(({ Stream, Time, Text }) => line(Stream, Time, Text)),
    ...(HealthOutput ? [line("notice", "", HealthOutput)] : []),
  ];
  if (lines.length) return h("div.log.excerpt", { tabindex: 0 }, h("div.log-lines", {}, lines));
  return State !== "rejected" && muted("No output was saved.");
}

/** @param {Service} service @param {Failure} failure */
function card(service, failure) {
  const { TaskID, Slot, NodeID, NodeName } = failure;
  return h(
    "article.card.failure",
    { key: TaskID },
    h(
      "div.title",
      {},
      h("a.name", { href: href("tasks", TaskID) }, `${service.Name}.${Slot ?? NodeName}`),
      badge("failed", outcome(failure)),
      muted(
        dotted(when(failure.Time), `revision ${failure.Revision}`, [
          "on ",
          swarm.nodes.has(NodeID) ? nodeLink(NodeID) : `${NodeName} (removed)`,
        ]),
      ),
    ),
    h("p.reason", {}, sentence(failure.Error)),
    output(failure),
  );
}

/** @param {Service} service */
export function failures(service) {
  /** @type {import("../api.js").Resource<{Total: number, Failures: Failure[]}>} */
  const history = resource(`/swarmd/services/${service.ID}/failures`, { seconds: 3 });
  return loaded(history, "the failures", ({ Total, Failures }) =>
    Total
      ? [
          Total > Failures.length && muted(`${Failures.length} of ${count(Total, "failure")}, newest first`),
          Failures.map((failure) => card(service, failure)),
          command("service", "ps", "--failed", service.Name),
        ]
      : empty("No failures are recorded"),
  );
}
