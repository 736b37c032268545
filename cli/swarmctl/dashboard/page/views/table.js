// The views by the first part of their URL.

import { data } from "./data.js";
import { jobs } from "./jobs.js";
import { node, nodes } from "./nodes.js";
import { service, services } from "./services.js";
import { stack } from "./stack.js";
import { task } from "./task.js";

/** @type {Map<string, (route: Route) => View>} */
export const VIEWS = new Map([
  ["services", (/** @type {Route} */ route) => (route.name ? service(route) : services())],
  ["jobs", (route) => (route.name ? service(route) : jobs())],
  ["nodes", (route) => (route.name ? node(route) : nodes())],
  ["stacks", stack],
  ["tasks", task],
  ["data", data],
]);
