// Whether the swarm is healthy, what runs where, and what has happened lately.

import { h } from "../dom.js";
import { count } from "../format.js";
import { redraw, subscribe } from "../live.js";
import { activity } from "../parts/activity.js";
import { icon } from "../parts/icons.js";
import { nodeColumn, nodeUsage, taskCells } from "../parts/nodes.js";
import { folded, isCritical, problemList, problemTone } from "../parts/problems.js";
import { legend } from "../parts/tasks.js";
import { dotted, notice, paged, section } from "../parts/ui.js";
import { allNodes, currentTasksOf, swarm, tasksOf } from "../swarm.js";

const COLUMNS_PER_PAGE = 60;
const FIRST_COLUMNS = 9;
const NEAR_SCREEN = "200px";

/** The ids of the nodes whose columns have been near the screen. Only those and the first ones are drawn in full. */
const seenColumns = () =>
  subscribe("columns", () => {
    /** @type {Set<string | null>} */
    const seen = new Set();
    const observer = new IntersectionObserver(
      (entries) => {
        for (const { target, isIntersecting } of entries) {
          if (!isIntersecting) continue;
          observer.unobserve(target);
          seen.add(target.getAttribute("data-deferred"));
          redraw();
        }
      },
      { rootMargin: NEAR_SCREEN },
    );
    const watch = () => {
      for (const column of document.querySelectorAll("[data-deferred]")) observer.observe(column);
    };
    return { state: { seen, watch }, stop: () => observer.disconnect() };
  });

/** @param {Problem[]} problems @param {number} total @returns {[string, string]} the tone and the headline */
function overall(problems, total) {
  if (swarm.error) return ["idle", "The state of the swarm is unknown"];
  if (!total) return ["good", "The swarm is healthy"];
  const critical = problems.filter(isCritical).length;
  const urgent = critical ? `, ${critical} critical` : "";
  return [problemTone(...problems), `The swarm has ${count(total, "problem")}${urgent}`];
}

function unplaced() {
  if (!currentTasksOf("").length) return null;
  const head = h("header", {}, h("h3", {}, "Waiting for a node"), h("p.facts", {}, "Open a task to see why."));
  return h("article.card.node.unplaced", {}, head, taskCells(tasksOf("")));
}

/** @returns {View} */
export function overview() {
  const status = /** @type {SwarmStatus} */ (swarm.status);
  const problems = folded(status.Problems);
  const total = status.ProblemCount - status.Problems.length + problems.length;
  const [tone, headline] = overall(problems, total);
  const [nodes, more] = paged(allNodes(), COLUMNS_PER_PAGE);
  const usage = nodeUsage();
  const { seen, watch } = seenColumns();
  queueMicrotask(watch); // once the document has the columns
  const totals = dotted(
    count(swarm.nodes.size, "node"),
    count(status.Managers, "manager"),
    count(swarm.services.size, "service"),
    count(status.RunningTasks, "running task"),
    swarm.client.Role === "deploy" && "only the stacks of this credential",
  );
  const omitted = `${count(status.OmittedTasks, "task")} are not drawn. Counts and problems include them.`;
  const content = [
    h(
      "div.card.health",
      { key: "health", class: tone },
      h(
        "div.overall",
        {},
        icon(tone),
        h("div", {}, h("h1", { "aria-live": "polite" }, headline), h("p.facts", {}, totals)),
      ),
      problemList(problems),
    ),
    status.OmittedTasks > 0 && notice("idle", "This swarm is large", omitted),
    h(
      "div.overview",
      {},
      section(
        "Nodes",
        [
          h(
            "div.nodes",
            {},
            nodes.map((node, index) => nodeColumn(node, usage, index < FIRST_COLUMNS || seen.has(node.ID))),
            unplaced(),
          ),
          more,
        ],
        legend(swarm.tasks.values()),
      ),
      section("Recent activity", activity([...swarm.services.values()], status)),
    ),
  ];
  return { title: total && !swarm.error ? `(${total}) Overview` : "Overview", content };
}
