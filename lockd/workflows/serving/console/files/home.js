// Adapts the shared page frame to a workflow service. lockd's own console has a module with the same exports.

import { Problem, ask } from "./api.js";
import { h, said } from "./dom.js";
import { checkItem, health as clusterHealth } from "./health.js";

/** The name under which the sign-in form asks for an access token. */
export const ASKS = "This service";

const DIAGNOSIS_EVERY_MS = 2000;
const DIAGNOSIS_WAIT_MS = 500;

let diagnosis = null; // The latest diagnosis of lockd, or the Problem that occurred instead.
let pendingDiagnosis = null;

async function loadDiagnosis() {
  try {
    diagnosis = await ask("GET", "diagnosis");
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    diagnosis = error.status === 401 ? null : error;
  } finally {
    pendingDiagnosis = null;
  }
}

const refreshDiagnosis = () => (pendingDiagnosis ??= loadDiagnosis());

// The diagnosis has its own timer, because the status is polled less often just when lockd is slow.
setInterval(() => document.hidden || !diagnosis || refreshDiagnosis(), DIAGNOSIS_EVERY_MS);

/** Returns the service's status. It waits briefly for the first diagnosis, so that both appear together. */
export async function status() {
  const briefly = new Promise((resolve) => setTimeout(resolve, DIAGNOSIS_WAIT_MS));
  const [found] = await Promise.all([ask("GET", "status"), diagnosis ?? Promise.race([refreshDiagnosis(), briefly])]);
  return found;
}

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

/** Returns the health bar of the lockd cluster that the service uses, or null if there is no diagnosis. */
export function health({ lockdConsole }) {
  if (!diagnosis || diagnosis.nodes?.length === 0) return null;
  if (!(diagnosis instanceof Problem)) {
    const { findings, nodes } = diagnosis; // lockd's scheduled jobs would be mistaken for those of this service.
    return clusterHealth({ ...nodes[0], diagnosis: { findings, nodes } }, lockdConsole);
  }
  return [
    h("ul", { class: "checks" }, checkItem("lockd", "health unknown", "unwell", `${lockdConsole}cluster`)),
    h("p", { class: "problems" }, said(diagnosis.detail)),
  ];
}

export const elsewhere = () => "";
