/** Mutants of sessions, request execution, leases and locks. */
import type { Mutant } from "./mutant.ts";

const stateMachineSuites = [
  "test/master/state/sessions/exactly-once.test.ts test/master/state/cases.test.ts",
];
const proposerSuites = [
  "test/master/runtime/proposer.test.ts test/master/runtime/proposer-cases.test.ts",
];
const contentSuites = [
  [
    "test/master/state/content/content.test.ts",
    "test/master/state/content/content-cost.test.ts",
    "test/master/state/content/content-model.test.ts",
  ].join(" "),
];

export const sessionMutants: readonly Mutant[] = [
  {
    name: "executes a retried request twice",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (known !== undefined) {",
    replace: "if (known !== undefined && request.sequence < 0) {",
    suites: stateMachineSuites,
  },
  {
    name: "executes a request whose response was acknowledged",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (request.sequence < found.prunedBelow) {",
    replace: "if (request.sequence < 0) {",
    suites: stateMachineSuites,
  },
  {
    name: "executes requests from an ended session",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (found === undefined || found.closing) {",
    replace: "if (found === undefined) {",
    suites: stateMachineSuites,
  },
  {
    name: "discards an unacknowledged response",
    file: "src/master/state/sessions/session-table.ts",
    find: "Math.min(request.acknowledgedBelow, request.sequence),",
    replace: "request.sequence,",
    suites: stateMachineSuites,
  },
  {
    name: "applies part of a rejected atomic request",
    file: "src/master/state/machine.ts",
    find: "    if (!result.ok) {\n      savepoint.rollback();",
    replace: "    if (!result.ok) {\n      savepoint.commit();",
    suites: [
      [
        "test/master/state/sessions/exactly-once.test.ts",
        "test/master/state/namespace/namespace.test.ts",
        "test/master/state/lineage.test.ts",
      ].join(" "),
      "test/master/state/tree-ops/tree-model.test.ts",
    ],
  },
  {
    name: "returns the results of an entry that replaced the proposal",
    file: "src/master/runtime/proposer.ts",
    find: "if (entry.term !== term || payload === undefined || applied === undefined) {",
    replace: "if (payload === undefined || applied === undefined) {",
    suites: proposerSuites,
  },
  {
    name: "reports an unknown outcome as not applied",
    file: "src/master/runtime/proposer.ts",
    find: 'new WeirError("Unavailable", "Cannot tell whether the command was committed", {\n            outcome: "unknown",',
    replace:
      'new WeirError("Unavailable", "Cannot tell whether the command was committed", {\n            outcome: "notApplied",',
    suites: proposerSuites,
  },
  {
    name: "serves a read before its read index is applied",
    file: "src/master/handlers/context.ts",
    find: "if (machine.appliedIndex < index) {",
    replace: "if (index < 0) {",
    suites: ["test/master/handlers/read-point.test.ts"],
  },
  {
    name: "discards a lease recall when the request is rolled back",
    file: "src/master/state/machine.ts",
    find: "      afterwards?.(contextOf(scope, request, i));\n      const detail",
    replace: "      const detail",
    suites: contentSuites,
  },
  {
    name: "revokes a lease that was not recalled",
    file: "src/master/state/content/leases.ts",
    find: "if (lease?.writeId === command.writeId && lease.recalledAtMs !== undefined) {",
    replace: "if (lease?.writeId === command.writeId) {",
    suites: contentSuites,
  },
  {
    name: "keeps a recalled lease",
    file: "src/client/write/inode-writer.ts",
    find: '    if (this.#state.name === "unleased" || this.#state.name === "failed") return;',
    replace: "    if (this.#lease.held !== undefined) return;",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "grants a read lock that conflicts with a write lock",
    file: "src/rpc/inode-rules/locks.ts",
    find: "(lock.isExclusive || other.isExclusive) &&",
    replace: "lock.isExclusive &&",
    suites: ["test/rpc/inode-rules/locks.test.ts"],
  },
  {
    name: "allows writes under a lock lost with the session",
    file: "src/client/session/session.ts",
    find: "for (const listener of this.#shared.onExpired) listener(open.id);",
    replace: "",
    suites: ["test/client/locks/file-locks.test.ts"],
  },
];
