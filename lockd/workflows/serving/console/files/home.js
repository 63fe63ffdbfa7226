// Adapts the shared page frame to a workflow service. lockd's own console has a module with the same exports.

import { ask } from "./api.js";
import { h, said } from "./dom.js";

/** The name under which the sign-in form asks for an access token. */
export const ASKS = "This service";

export const SILENT = "This service does not answer";

export const status = () => ask("GET", "status");

/** Returns a link to the service's API documentation. */
export const whose = () => h("a", { href: "../apidocs" }, "API");

/** Returns a warning if the service is up but cannot run jobs, or null if it is healthy. */
export function uneasy({ trouble }) {
  if (!trouble) return null;
  return [
    h("strong", { role: "alert" }, "Jobs are blocked."),
    " They will resume when this is resolved: ",
    said(trouble),
  ];
}

/** A service has no health bar. Its problems are reported by uneasy(). */
export const health = () => null;

export const elsewhere = () => "";
