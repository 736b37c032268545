// Live logs of several tasks, merged by time, with search.

import { listen } from "../api.js";
import { h, memoized } from "../dom.js";
import { clockTime, count, secondsOf } from "../format.js";
import { redraw, subscribe } from "../live.js";
import { href, parameter, setParameter } from "../router.js";
import { swarm, taskName, tasksOf } from "../swarm.js";
import { icon } from "./icons.js";
import { command, notice, search } from "./ui.js";

const KEPT_LINES_MAX = 5000;
const SHOWN_LINES_MAX = 500;
const SERVICES_MAX = 16;
const FIRST_LINES = 1000;
const COLOURS = 6;

/** @typedef {{key: string, time: string, task: string, name: string, stream: string, text: string}} Line */
/** `latest` has the time of each source's last line. */
/** @typedef {{lines: Line[], errors: Map<string, string>, latest: Map<string, string>, hasBegun: boolean, frozen?: Line[]}} Log */

/**
 * After a reconnect only the latest lines are read again, so the place of the interruption is marked.
 * @param {Log} log @param {string} source @returns {LogLine[]}
 */
function gap({ latest }, source) {
  const time = latest.get(source);
  latest.set(source, time ?? "");
  if (time === undefined) return [];
  const name = swarm.services.get(source.split("/")[2] ?? "")?.Name ?? "this task";
  return [[time, "", "notice", `The connection was interrupted: lines of ${name} may be missing after this point.`]];
}

/** @param {Log} log @param {Set<string>} keys of its lines @param {LogMessage} message */
function receive(log, keys, { Source, Lines, Error: error }) {
  log.hasBegun = true;
  log.errors.delete("");
  if (error) log.errors.set(Source, error);
  else log.errors.delete(Source);
  // Each stream begins with an empty batch.
  for (const [at, task, stream, text] of Lines?.length === 0 ? gap(log, Source) : (Lines ?? [])) {
    if (at > (log.latest.get(Source) ?? "")) log.latest.set(Source, at);
    const key = `${at} ${task} ${stream} ${text}`;
    if (keys.has(key)) continue; // sent again after a reconnect
    keys.add(key);
    const known = swarm.tasks.get(task);
    log.lines.push({
      key,
      time: at || (log.lines.at(-1)?.time ?? ""),
      task,
      name: known ? taskName(known) : "",
      stream,
      text,
    });
  }
  log.lines.sort((a, b) => (a.time < b.time ? -1 : Number(a.time > b.time)));
  for (const line of log.lines.splice(0, Math.max(0, log.lines.length - KEPT_LINES_MAX))) keys.delete(line.key);
}

/** @param {string[]} sources @param {string} run @param {number} tasks */
function follow(sources, run, tasks) {
  return subscribe(`logs ${sources} ${run}`, () => {
    const query = new URLSearchParams(sources.map((source) => ["source", source]));
    query.set("tail", String(Math.ceil(FIRST_LINES / Math.max(1, tasks))));
    if (run) query.set("run", run);
    /** @type {Log} */
    const log = { lines: [], errors: new Map(), latest: new Map(), hasBegun: false };
    const keys = new Set();
    const stop = listen(
      `logs?${query}`,
      (message) => receive(log, keys, message),
      (reason) => log.errors.set("", reason),
    );
    return { state: log, stop };
  });
}

/** @param {Line} line */
function nameOf(line) {
  const task = line.name ? undefined : swarm.tasks.get(line.task); // a line can arrive before its task
  if (task) line.name = taskName(task);
  return line.name || line.task.slice(0, 12);
}

/** @param {string} text @param {RegExp} [pattern] with one group */
const highlighted = (text, pattern) =>
  pattern ? text.split(pattern).map((part, index) => (index % 2 ? h("mark", {}, part) : part)) : text;

/** @param {Line} line @param {RegExp} [pattern] */
function row(line, pattern) {
  const name = nameOf(line);
  const colour = [...name].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % COLOURS;
  return h(
    "div.log-line",
    { key: line.key, class: `from-${line.stream}` },
    h("time", { title: line.time }, line.task && clockTime(secondsOf(line.time))),
    line.task
      ? h("a", { class: `source-${colour}`, href: href("tasks", line.task), tabindex: -1 }, name)
      : h("span", {}, "swarmd"),
    h("span.text", {}, line.stream === "stderr" && h("span.stream", {}, "stderr"), highlighted(line.text, pattern)),
  );
}
const plainRow = memoized((/** @type {Line} */ line) => row(line));

/** @param {Log} log @param {string[]} words the equivalent command */
function viewer(log, words) {
  const wanted = parameter("q");
  const pattern = wanted ? new RegExp(`(${wanted.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i") : undefined;
  const onlyErrors = parameter("stream") === "stderr";
  const all = log.frozen ?? log.lines;
  const found = all.filter(
    (line) =>
      line.stream === "notice" || // it may say that matching lines are missing
      (!(onlyErrors && line.stream === "stdout") && (!pattern || pattern.test(line.text) || pattern.test(line.name))),
  );
  const shown = found.slice(-SHOWN_LINES_MAX);
  /** @param {boolean} isFrozen */
  const freeze = (isFrozen) => {
    log.frozen = isFrozen ? (log.frozen ?? [...log.lines]) : undefined;
    if (!isFrozen) document.querySelector(".log")?.scrollTo(0, 0);
    redraw();
  };
  // The box is laid out from the bottom, so its position is 0 at the newest line. Scrolling up pauses it.
  const onscroll = (/** @type {{target: Element}} */ { target }) =>
    target.scrollTop < -40 && !log.frozen && freeze(true);
  const placeholder = !log.hasBegun
    ? "Connecting…"
    : all.length
      ? "No line matches."
      : "No output yet. New lines appear here.";
  const total =
    shown.length < all.length ? `${shown.length} of the last ${count(all.length, "line")}` : count(all.length, "line");
  return h(
    "div.logs",
    {},
    h(
      "div.toolbar",
      {},
      search("Search logs"),
      h(
        "button.button",
        {
          type: "button",
          "aria-pressed": String(onlyErrors),
          onclick: () => setParameter("stream", onlyErrors ? "" : "stderr"),
        },
        "Only stderr",
      ),
      h(
        "button.button",
        { type: "button", onclick: () => freeze(!log.frozen) },
        icon(log.frozen ? "resume" : "pause"),
        log.frozen ? "Follow" : "Stop following",
      ),
      h("span.muted", {}, total),
    ),
    [...new Set(log.errors.values())].map((error) => notice("warn", "These logs are incomplete", error)),
    h(
      "div.log",
      { role: "log", "aria-label": "Log lines", "aria-live": "off", tabindex: 0, onscroll },
      h(
        "div.log-lines",
        {},
        shown.map((line) => (pattern || !line.name ? row(line, pattern) : plainRow(line))),
      ),
      !shown.length && h("p.log-empty", {}, placeholder),
    ),
    command(...words),
  );
}

/** @param {Service[]} services @param {string[]} words @param {string} [run] */
export function serviceLogs(services, words, run = "") {
  const some = services.slice(0, SERVICES_MAX);
  const tasks = some.reduce((sum, service) => sum + tasksOf(service.ID).length, 0);
  return [
    some.length < services.length &&
      notice("warn", `Only the first ${SERVICES_MAX} services are shown`, "Open a service to see its logs."),
    viewer(
      follow(
        some.map((service) => `services/${service.ID}`),
        run,
        tasks,
      ),
      words,
    ),
  ];
}

/** @param {string} id */
export const taskLogs = (id) => viewer(follow([`tasks/${id}`], "", 1), ["service", "logs", "--follow", id]);
