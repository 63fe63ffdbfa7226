// The output of a scheduled job's latest failure, or else where to find it.

import { ask } from "./api.js";
import { h, hint, said } from "./dom.js";
import { may, node } from "./frame.js";
import { byWhom, lastFailure, runner, whyFailed } from "./runs.js";
import { printed } from "./terminal.js";
import { briefMoment, count } from "./times.js";

const OUTPUT_VERSION = 15;

const option = () => h("code", { class: "unbroken" }, "--keep-output");

/** Says why the output cannot be read, or returns false. Asking regardless would add a refusal to the log at each poll. */
function obstacle() {
  if (node.versionInForce < OUTPUT_VERSION) {
    return [
      "The cluster cannot keep output with ",
      option(),
      ` until its upgrade is finished. It is at machine version ${node.versionInForce}, and needs ${OUTPUT_VERSION}.`,
    ];
  }
  const roles = " is shown only to the roles lock and admin, because it can contain secrets. You have the role read.";
  return !may("LOCK") && ["Output that is kept with ", option(), roles];
}

/** Returns whether some output is that of a run's last attempt. */
const isOf = (output, run) => output.key === run?.key && output.attempt === run.attempts;

/** Returns a job's latest failure as its `run`, its kept `output` or both, or undefined if none is known.
 *
 *  An attempt that has failed can still hold the lock, and then only its output tells of the failure.
 */
export async function loadFailure(job, signal) {
  const run = lastFailure(job);
  const { output } = obstacle() ? {} : await ask("GET", "periodic-jobs/output", { query: { name: job.name }, signal });
  if (output) return { output, run: isOf(output, run) ? run : undefined };
  return run && { run };
}

/** Returns what a failed attempt has printed, or says which host has that. */
export function outputOf({ run, output }) {
  if (!output) {
    const how = [h("code", {}, "lockd cron"), " keeps the end of a failure's output here if the job has ", option(), "."];
    return h("p", { class: "advice" }, "Look for its output on the host of ", runner(run), ". ", obstacle() || how);
  }
  if (!output.text.trim()) return hint("It printed nothing on ", said(output.host), ".");
  return [
    hint("The end of its output, all of which is on ", said(output.host), ":"),
    h("div", { class: "terminal", role: "region", "aria-label": "Output", tabindex: 0 }, h("pre", {}, printed(output.text))),
  ];
}

/** Returns the card of a failure that is not the job's last attempt. */
export function earlierFailureCard(job, { run, output }) {
  const endedUnixMs = Number(run?.endedUnixMs ?? output.keptUnixMs) || run.beganUnixMs;
  const why = run?.cancelled ? [". It was cancelled ", byWhom(run.cancelled)] : run && whyFailed(run) && `: ${whyFailed(run)}.`;
  const hasRecovered = !job.failed && Number(job.lastSuccess?.endedUnixMs) >= endedUnixMs;
  return [
    h("h2", {}, "Latest failure"),
    h(
      "p",
      {},
      hasRecovered && "The job has succeeded since. ",
      ["Run ", said(run?.key ?? output.key), `, attempt ${count(run?.attempts ?? output.attempt)}, `],
      [run && ["by ", runner(run), ", "], `failed on ${briefMoment(endedUnixMs, true)}`, why || "."],
    ),
    outputOf({ run, output }),
  ];
}
