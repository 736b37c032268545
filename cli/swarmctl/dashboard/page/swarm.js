// The page's copy of the manager's overview, kept current by a stream of changes.

import { listen } from "./api.js";
import { memoized } from "./dom.js";
import { byName } from "./format.js";
import { redraw, subscribe } from "./live.js";

const RESUME_MS = 2000;
const SILENCE_MS = 15000;

export const swarm = {
  /** @type {SwarmStatus | undefined} */
  status: undefined,
  /** @type {Caller} */
  client: { Role: "view", Name: "", Via: "" },
  /** Why the copy is out of date; "" while it is current. */
  error: "",
  /** When the manager last sent something, by its clock. */
  time: 0,
  /** @type {Map<string, SwarmNode>} */
  nodes: new Map(),
  /** @type {Map<string, Service>} */
  services: new Map(),
  /** @type {Map<string, Task>} */
  tasks: new Map(),
};
let clockOffset = 0;
/** Tasks by the id of their node and of their service. A list that has not changed stays the same object. */
let groups = /** @type {Map<string, Task[]>} */ (new Map());
/** @type {Task[]} */
const NONE = [];

/** The manager's time, in seconds: this machine's clock may be off. */
export const now = () => Date.now() / 1000 + clockOffset;

/** Whether the copy may be out of date: the manager is lost, or has no quorum and so learns nothing new. */
export const isOutdated = () => Boolean(swarm.error) || swarm.status?.HasQuorum === false;

/** Silence also makes the copy out of date: swarmctl may be suspended, or slow to connect for a tab that was hidden. */
export function followSwarm() {
  subscribe("overview", () => {
    const onSilence = () => {
      if (swarm.status) swarm.error ||= "the manager's updates are not arriving";
      redraw();
    };
    let timer = setTimeout(onSilence, RESUME_MS);
    /** @param {OverviewMessage} message */
    const receive = (message) => {
      clearTimeout(timer);
      timer = setTimeout(onSilence, SILENCE_MS);
      apply(message);
    };
    const close = listen("overview", receive, (reason) => apply({ Error: reason }));
    const stop = () => {
      clearTimeout(timer);
      close();
    };
    return { state: null, stop };
  });
}

/** @param {OverviewMessage} message */
function apply(message) {
  if (message.Client) {
    swarm.client = message.Client;
    for (const table of [swarm.nodes, swarm.services, swarm.tasks]) table.clear();
    groups = new Map();
  }
  swarm.error = message.Error ?? "";
  swarm.time = message.Time ?? swarm.time;
  if (!swarm.error) clockOffset = swarm.time - Date.now() / 1000;
  swarm.status = message.Swarm?.Status ?? swarm.status;
  merge(swarm.nodes, message.Nodes);
  merge(swarm.services, message.Services);
  if (message.Tasks) applyTasks(message.Tasks);
}

/** @template T @param {Map<string, T>} table @param {Record<string, T | null>} [changes] */
function merge(table, changes = {}) {
  for (const id in changes) {
    const record = changes[id];
    if (record) table.set(id, record);
    else table.delete(id);
  }
}

/** @param {Record<string, Task | null>} changes */
function applyTasks(changes) {
  /** @type {Map<string, Task[]>} */
  const changed = new Map();
  /** @param {Task | null} [task] */
  const mark = (task) => {
    if (task && !changed.has(task.Node)) changed.set(task.Node, []);
    if (task && !changed.has(task.Service)) changed.set(task.Service, []);
  };
  for (const id in changes) {
    mark(swarm.tasks.get(id));
    mark(changes[id]);
  }
  merge(swarm.tasks, changes);
  for (const task of swarm.tasks.values()) {
    changed.get(task.Node)?.push(task);
    changed.get(task.Service)?.push(task);
  }
  for (const [id, tasks] of changed) {
    if (tasks.length) groups.set(id, tasks);
    else groups.delete(id);
  }
}

/** @param {Task} a @param {Task} b */
function taskOrder(a, b) {
  if (a.Service !== b.Service) return serviceName(a) < serviceName(b) ? -1 : 1;
  return (a.Slot ?? 0) - (b.Slot ?? 0) || a.Revision - b.Revision || (a.ID < b.ID ? -1 : 1);
}

/** The tasks of a node or a service, including some that have ended; "" has those without a node. @param {string} id */
export const tasksOf = (id) => sorted(groups.get(id) ?? NONE);

/** A list is sorted when it is first needed. */
const sorted = memoized((/** @type {Task[]} */ tasks) => tasks.sort(taskOrder));

/** @param {string} id */
export const currentTasksOf = (id) => tasksOf(id).filter((task) => !task.Ended);

/** @param {Task} task */
export const serviceName = (task) => swarm.services.get(task.Service)?.Name ?? "removed service";

/** @param {string} id */
export const nodeName = (id) => swarm.nodes.get(id)?.Name ?? id.slice(0, 12);

/** @param {Task} task */
export const taskName = (task) => `${serviceName(task)}.${task.Slot ?? nodeName(task.Node)}`;

export const allServices = () => [...swarm.services.values()].sort(byName);

/** Managers come first. */
export const allNodes = () =>
  [...swarm.nodes.values()].sort((a, b) => Number(a.Role === "worker") - Number(b.Role === "worker") || byName(a, b));

/** @param {string} reference a name or an id */
export const findService = (reference) =>
  swarm.services.get(reference) ?? [...swarm.services.values()].find((service) => service.Name === reference);

/** @param {string[]} ids of services or nodes */
export const problemsOf = (...ids) => (swarm.status?.Problems ?? []).filter((problem) => ids.includes(problem.ID));

/** The latest release of a stack, if it is a rewind. @param {string} stack */
export const rewindOf = (stack) => swarm.status?.ProtectedStacks?.find(({ Name }) => Name === stack)?.Rewind;

/** The clone that a stack is, if it is one. @param {string} stack */
export const cloneOf = (stack) => swarm.status?.Clones?.find((one) => one.Name === stack);
