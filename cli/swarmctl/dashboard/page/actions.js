// The actions of the page: what each one asks, sends, and would be on the command line. The manager says which are possible.

import { count } from "./format.js";
import { actionButton, confirm } from "./parts/dialog.js";
import { swarm } from "./swarm.js";

/** @typedef {import("./parts/dialog.js").Action} Action */

/** @param {Service} service @param {string} name @param {number} [to] @returns {Action | undefined} */
function serviceAction(service, name, to = service.RollbackTo) {
  const { Name, Revision } = service;
  const common = {
    name,
    path: `services/${service.ID}/${name}`,
    body: () => ({ Revision }),
    words: () => ["service", name, Name],
  };
  /** @type {Record<string, Action>} */
  const actions = {
    scale: {
      ...common,
      label: "Scale",
      title: `Scale ${Name}`,
      text: `It has ${count(service.Desired, "replica")} now. Surplus tasks are stopped; with 0, the service stops serving.`,
      number: { label: "Replicas", value: service.Desired },
      body: (Replicas) => ({ Replicas }),
      words: (replicas) => ["service", "scale", `${Name}=${replicas}`],
      done: `Scaling ${Name}`,
    },
    restart: {
      ...common,
      label: "Restart",
      title: `Restart ${Name}?`,
      text: "All tasks are replaced in a rolling update, with the same image and settings.",
      isDisruptive: true,
      done: `Restarting ${Name}`,
    },
    pause: {
      ...common,
      label: "Pause",
      title: `Pause the update of ${Name}?`,
      text: "Replacements that have started are completed. The other tasks keep their revision until you resume.",
      done: `Paused the update of ${Name}`,
    },
    resume: {
      ...common,
      label: "Resume",
      title: `Resume the update of ${Name}?`,
      text: `The remaining tasks are updated to revision ${Revision}. Earlier failures no longer count.`,
      done: `Resumed the update of ${Name}`,
    },
    promote: {
      ...common,
      label: "Promote",
      title: `Promote the canaries of ${Name}?`,
      text: `All other tasks are updated to revision ${Revision}.`,
      done: `Promoting revision ${Revision} of ${Name}`,
    },
    rollback: {
      ...common,
      label: "Roll back",
      title: `Roll ${Name} back to revision ${to}?`,
      text: `Tasks are replaced with the image and settings of revision ${to}. Data in volumes is not rolled back.`,
      isDisruptive: true,
      body: () => ({ Revision, To: to }),
      words: () => ["service", "rollback", "--to", String(to), Name],
      done: `Rolling ${Name} back to revision ${to}`,
    },
    trigger: {
      ...common,
      label: "Run now",
      title: `Run ${Name} now?`,
      text: service.Job?.Schedule
        ? "This starts an extra run. The schedule does not change."
        : "This starts a new run.",
      body: () => ({ After: service.Job?.LastRun?.Run ?? -1 }),
      done: `Started a run of ${Name}`,
    },
  };
  return actions[name];
}

/** @param {SwarmNode} node @param {string} name @returns {Action} */
function nodeAction(node, name) {
  const namesakes = [...swarm.nodes.values()].filter((other) => other.Name === node.Name);
  const reference = namesakes.length === 1 && /^\w[\w.-]*$/.test(node.Name) ? node.Name : node.ID;
  const words = () => ["node", "update", "--availability", name === "drain" ? "drain" : "active", reference];
  const common = { name, path: `nodes/${node.ID}/${name}`, body: () => ({}), words };
  if (name !== "drain") {
    const text = "The node accepts new tasks again. Tasks that run elsewhere stay there.";
    return { ...common, label: "Activate", title: `Activate ${node.Name}?`, text, done: `Activated ${node.Name}` };
  }
  const text =
    node.State === "down"
      ? "The node is down. It gets no tasks when it returns, and services with volumes on it keep waiting for it. If it is lost, use Recover."
      : "Its tasks move to other nodes, together with their volumes. Tasks of global services stop.";
  return {
    ...common,
    label: "Drain",
    title: `Drain ${node.Name}?`,
    text,
    isDisruptive: true,
    done: `Draining ${node.Name}`,
  };
}

/** @param {Action | undefined} action @param {string} [label] */
const button = (action, label = action?.label) => action && actionButton(action.name, label, () => confirm(action));

/** @param {Service} service @param {string[]} [names] */
export const serviceButtons = (service, names = service.Actions) =>
  names.filter((name) => service.Actions.includes(name)).map((name) => button(serviceAction(service, name)));

/** @param {Service} service @param {number} revision */
export const rollbackButton = (service, revision) =>
  button(serviceAction(service, "rollback", revision), `Roll back to ${revision}`);

/** @param {SwarmNode} node */
export const nodeButtons = (node) =>
  swarm.client.Role === "admin" && node.Actions.map((name) => button(nodeAction(node, name)));

/** @param {string} stack @param {number} To */
export function stackRollbackButton(stack, To) {
  const action = {
    name: "rollback",
    label: "Roll back",
    title: `Roll the stack ${stack} back to release ${To}?`,
    text: "Its services return to that release, and services that were added since are removed. Data in volumes is not rolled back.",
    isDisruptive: true,
    path: `stacks/${encodeURIComponent(stack)}/rollback`,
    body: () => ({ To }),
    words: () => ["stack", "rollback", "--to", String(To), stack],
    done: `Rolling the stack ${stack} back to release ${To}`,
  };
  return button(action, `Roll back to ${To}`);
}
