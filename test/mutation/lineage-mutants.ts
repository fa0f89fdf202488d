/** Mutants of lineage and recomputation. */
import type { Mutant } from "./mutant.ts";

export const lineageMutants: readonly Mutant[] = [
  {
    name: "restarts a job that is still running from an earlier term",
    file: "src/master/lineage/job-attempts.ts",
    find: "if (!(await this.#options.mayResume(worker))) {",
    replace: "if (worker > 0) {",
    suites: ["test/master/lineage/recovery/recovery.test.ts"],
  },
  {
    name: "runs a job on an input that has been rewritten",
    file: "src/master/lineage/attempt-inputs.ts",
    find: "return isCurrent && isAsRecorded(file, input)",
    replace: "return isCurrent",
    suites: ["test/master/lineage/recovery/recovery.test.ts"],
  },
  {
    name: "deletes a lineage that has dependents",
    file: "src/master/state/commands/lineage/jobs.ts",
    find: "requireDispensable(context, command.lineage, lineage);",
    replace: "",
    suites: ["test/master/state/lineage.test.ts"],
  },
  {
    name: "replaces an input in the UFS before its outputs are persisted",
    file: "src/master/lineage/checkpoints/checkpoints.ts",
    find: "if (file === undefined || formerOf(file) === undefined) return false;",
    replace: "if (file !== undefined) return false;",
    suites: ["test/master/lineage/checkpoints/checkpoints.test.ts"],
  },
  {
    name: "recomputes lost output with a nondeterministic job",
    file: "src/master/lineage/recovery/survey.ts",
    find: "if (record.committed && record.job.deterministic === false) {",
    replace: "if (!record.committed && record.job.deterministic === false) {",
    suites: ["test/master/lineage/recovery/recovery.test.ts"],
  },
  {
    name: "accepts the outputs of a cancelled job",
    file: "src/lineage/attempt-steps.ts",
    find: "if (outcome.exitCode !== 0 || attempt.signal.aborted) {",
    replace: "if (outcome.exitCode !== 0) {",
    suites: ["test/lineage/local-runner.test.ts"],
  },
  {
    name: "leaves outdated output in the UFS after recomputation",
    file: "src/master/state/commands/lineage/attempts.ts",
    find: "if (isOutdated)",
    replace: "if (context.index < 0 && isOutdated)",
    suites: ["test/master/state/lineage.test.ts"],
  },
];
