// Tasks as cells and as a table.

import { h, memoized } from "../dom.js";
import { bytes, cpu, sentence } from "../format.js";
import { swarm, taskName } from "../swarm.js";
import { href } from "../urls.js";
import { badge, muted, nodeLink, table, when } from "./ui.js";

/** Cells are not tab stops, since there may be thousands; the tables of nodes and services have the same links. */
export const cell = memoized((/** @type {Task} */ task) => {
  const title = `${taskName(task)}: ${task.Condition}${task.Reason ? ` (${task.Reason})` : ""}`;
  return h("a.cell", { key: task.ID, class: task.Condition, href: href("tasks", task.ID), title, tabindex: -1 });
});

/** Explains the cells that these tasks have. @param {Iterable<Task>} tasks */
export function legend(tasks) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { Condition, Ended } of tasks) if (!Ended) counts.set(Condition, (counts.get(Condition) ?? 0) + 1);
  const entries = [...counts].sort(([a], [b]) => (a < b ? -1 : 1));
  return h(
    "ul.legend",
    {},
    entries.map(([word, count]) => h("li", {}, h("span.cell", { class: word }), `${count} ${word}`)),
  );
}

/** @param {Task} task */
function revision({ Service, Revision }) {
  const service = swarm.services.get(Service);
  return [Revision || muted("–"), " ", service?.Rollout && service.Revision === Revision && h("span.tag", {}, "new")];
}

/**
 * @param {Task[]} tasks
 * @param {{usage?: UsageHistory, withNode?: boolean}} [options]
 */
export function taskTable(tasks, { usage, withNode = true } = {}) {
  const values = new Map(usage?.Tasks.map((task) => [task.ID, task.Current]));
  /** @param {Metric} metric @param {(value: number) => string} format @returns {(task: Task) => Child} */
  const amount = (metric, format) => (task) => {
    const value = values.get(task.ID)?.[metric];
    return typeof value === "number" ? format(value) : muted("–");
  };
  return table(tasks, (task) => task.ID, {
    Task: (task) => [
      h("a.name", { href: href("tasks", task.ID) }, taskName(task)),
      task.Reason && h("p.reason", {}, sentence(task.Reason)),
    ],
    State: (task) => badge(task.Condition),
    ...(withNode && { Node: (task) => nodeLink(task.Node) }),
    Revision: revision,
    ...(usage && { CPU: amount("CPU", cpu), Memory: amount("Memory", bytes) }),
    Changed: (task) => when(task.Since),
  });
}
