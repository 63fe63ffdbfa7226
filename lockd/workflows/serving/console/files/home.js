// What these pages are of: a workflow service. The pages of lockd itself have a module of the same name.

import { ask } from "./api.js";
import { h, said } from "./dom.js";

/** Who wants to know who somebody is. */
export const ASKS = "This service";

export const SILENT = "This service does not answer";

export const status = () => ask("GET", "status");

/** What programs can ask here. */
export const whose = () => h("a", { href: "../apidocs" }, "API");

/** What is wrong though the service answers; null: nothing. */
export function uneasy({ trouble }) {
  if (!trouble) return null;
  return [h("strong", { role: "alert" }, "No work goes on now."), " It will, once this is over: ", said(trouble)];
}

export const elsewhere = () => "";
