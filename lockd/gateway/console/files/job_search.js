// Finds scheduled jobs by any part of their names, and puts those in trouble first.
//
// The API lists jobs only by name, and thousands of them take a node seconds. So a list is read through once. After that,
// each update reads one more page of it. Runs are counted only for the rows that are shown.

import { ask } from "./api.js";
import { node } from "./frame.js";
import { jobOf } from "./runs.js";

/** The runs of this much time are counted. The table's heading names it too. */
const SINCE_MS = 12 * 3_600_000;

const JOBS_PER_UPDATE = 250;
const JOBS_PER_HURRIED_UPDATE = 2000;

/** Returns the prefixes to list. A user who is restricted to prefixes has to list each of them. */
function visibleParts(prefix) {
  if (!node.prefixes.length || node.prefixes.some((each) => prefix.startsWith(each))) return [prefix];
  return node.prefixes.filter((each) => each.startsWith(prefix));
}

const conditions = ({ name, state, overdue, failed, paused }) => ({ name, state, overdue, failed, paused });

const worstFirst = (one, other) => other.overdue - one.overdue || other.failed - one.failed || other.paused - one.paused;

const listed = (query, signal) => ask("GET", "periodic-jobs", { query, signal });

/** The jobs whose names begin with a prefix, as far as they have been read. */
export class JobList {
  /** Whether the list has been read to its end. */
  isComplete = false;

  #prefix;
  #known = new Map(); // The conditions of each job, and the `prefix` and `after` with which the API lists it first.
  #pass = { jobs: new Map(), part: 0, after: "" }; // How far the present reading of the list has come.

  constructor(prefix = "") {
    this.#prefix = prefix;
  }

  get size() {
    return this.#known.size;
  }

  /** Whether one update reads only a part of the list. */
  get isLong() {
    return !this.isComplete || this.size > JOBS_PER_UPDATE;
  }

  /** Reads the next jobs, and starts again after the last. */
  async update(signal) {
    const [parts, pass] = [visibleParts(this.#prefix), this.#pass];
    const isHurried = !this.isComplete && this.size > 0;
    const enough = pass.jobs.size + (isHurried ? JOBS_PER_HURRIED_UPDATE : JOBS_PER_UPDATE);
    while (pass.part < parts.length && pass.jobs.size < enough) {
      const prefix = parts[pass.part];
      const { jobs, next } = await listed({ prefix, after: pass.after, limit: JOBS_PER_UPDATE }, signal);
      for (const [index, job] of jobs.entries()) {
        const entry = { ...conditions(job), prefix, after: jobs[index - 1]?.name ?? pass.after };
        for (const each of [pass.jobs, this.#known]) each.set(job.name, entry);
      }
      pass.after = next;
      if (!next) pass.part += 1;
    }
    if (pass.part >= parts.length) {
      [this.#known, this.isComplete] = [pass.jobs, true];
      this.#pass = { jobs: new Map(), part: 0, after: "" };
    }
    // The jobs that the overview names must not wait for their turn.
    if (this.isLong) for (const job of node.diagnosis.jobs.examples) this.#note(job);
  }

  /** Records the conditions of a job that has been read out of turn. */
  #note(job) {
    if (!job.name.startsWith(this.#prefix)) return;
    this.#known.set(job.name, Object.assign(this.#known.get(job.name) ?? {}, conditions(job)));
  }

  /** Returns the names and conditions of the jobs whose names contain a text, in any letter case. */
  matching(text) {
    const wanted = text.toLowerCase();
    return [...this.#known.values()].filter(({ name }) => name.toLowerCase().includes(wanted)).sort(worstFirst);
  }

  /** Returns some of those jobs as they are now, with the counts of their runs. */
  async load(entries, signal) {
    const pages = await Promise.all(rangesOf(entries).map((range) => listed({ ...range, sinceMs: SINCE_MS }, signal)));
    const found = new Map(pages.flatMap((page) => page.jobs).map((job) => [job.name, job]));
    const loadJob = async ({ name }) => {
      // A page can lack a job because it has ended early, or because new jobs have come in between.
      const job = found.get(name) ?? (await jobOf(name, signal, SINCE_MS));
      if (job) this.#note(job);
      else for (const each of [this.#pass.jobs, this.#known]) each.delete(name);
      return job;
    };
    return (await Promise.all(entries.map(loadJob))).filter(Boolean);
  }
}

/** Returns the queries that list these jobs. Neighbours share one. */
function rangesOf(entries) {
  const ranges = [];
  for (const [index, { name, prefix = name, after }] of entries.entries()) {
    if (index > 0 && after === entries[index - 1].name) ranges.at(-1).limit += 1;
    else ranges.push({ prefix, after, limit: 1 });
  }
  return ranges;
}
