// Logs in and asks for the overview. It runs before the rest of the page has loaded, so that the manager works meanwhile.

import { logIn } from "./api.js";
import { followSwarm } from "./swarm.js";

export const loggedIn = logIn(() => document.hidden || followSwarm());
