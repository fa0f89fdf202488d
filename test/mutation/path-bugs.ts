/** Bugs of totals, quotas, policies on paths and times to live. */
import type { Mutant } from "./mutant.ts";

const usage = ["test/master/state/quotas/usage.test.ts"];
const policies = ["test/master/state/policies/path-policy.test.ts"];
const ttl = ["test/master/state/policies/ttl.test.ts", "test/master/gc/ttl-expiry.test.ts"];
const ledger = "src/master/state/quotas/usage-ledger.ts";
const depth = ["test/master/state/namespace/depth.test.ts"];

export const pathMutants: readonly Mutant[] = [
  {
    name: "looks at the depth of what moves and not of what lies below it",
    file: "src/master/state/namespace/heights.ts",
    find: "const deepest = depth + (of.height ?? 0);",
    replace: "const deepest = depth;",
    suites: depth,
  },
  {
    name: "tells only the directory above how deep a tree is",
    file: "src/master/state/namespace/heights.ts",
    find: "up = primaryLinkOf(context.state, above.id);",
    replace: "up = undefined;",
    suites: depth,
  },
  {
    name: "remembers the depths below a directory that moved",
    file: "src/master/state/namespace/depths.ts",
    find: "if (hasDirectories) this.#known.clear();",
    replace: "if (hasDirectories) this.#known.delete(directory);",
    suites: depth,
  },
  {
    name: "tells only the nearest quota of what is charged below it",
    file: "src/master/state/quotas/quota-totals.ts",
    find: "at = primaryLinkOf(this.#state, limit)?.parent;",
    replace: "at = undefined;",
    suites: usage,
  },
  {
    name: "does not move a total with a first name",
    file: "src/master/state/namespace/links.ts",
    find: "if (from !== first?.parent) context.usage.moved(now, from, first?.parent);",
    replace: "if (from === undefined) context.usage.moved(now, from, first?.parent);",
    suites: usage,
  },
  {
    name: "leaves the charges of a refused command",
    file: ledger,
    find: "this.#charges.length = charges;",
    replace: "this.#charges.length = Math.max(charges, this.#charges.length);",
    suites: usage,
  },
  {
    name: "leaves what a refused command carried up",
    file: ledger,
    find: "accumulate(this.#totals.get(directory)!, usage, -1);",
    replace: "accumulate({ ...this.#totals.get(directory)! }, usage, -1);",
    suites: usage,
  },
  {
    name: "loses what a total of bytes has beyond its first part",
    file: "src/master/state/quotas/usage.ts",
    find: "sum[above] += sign * ((usage[above] ?? 0) + whole) + carry;",
    replace: "sum[above] += sign * ((usage[above] ?? 0) + whole);",
    suites: usage,
  },
  {
    name: "moves a directory without what was carried up to it in the same entry",
    file: ledger,
    find: "return carried === undefined ? written : changedUsage(written, carried);",
    replace: "return carried === undefined || written !== of.usage ? written : { ...written };",
    suites: usage,
  },
  {
    name: "refuses what reaches a quota exactly",
    file: "src/master/state/quotas/quotas.ts",
    find: "change.bytes > 0 && total.bytes > limit.bytes",
    replace: "change.bytes > 0 && total.bytes >= limit.bytes",
    suites: usage,
  },
  {
    name: "refuses to shrink what is above its quota",
    file: "src/master/state/quotas/quotas.ts",
    find: "change.bytes > 0 && total.bytes > limit.bytes",
    replace: "total.bytes > limit.bytes",
    suites: usage,
  },
  {
    name: "keeps the policy of an inode that is gone",
    file: "src/master/state/core/context.ts",
    find: "context.state.delete(policyRowKey(id));",
    replace: "void policyRowKey(id);",
    suites: policies,
  },
  {
    name: "takes the farthest value of a policy",
    file: "src/master/state/policies/path-policies.ts",
    find: "if (policy[key] === undefined || found.has(key)) continue;",
    replace: "if (policy[key] === undefined) continue;",
    suites: policies,
  },
  {
    name: "lets the owner of a directory give files away",
    file: "src/master/state/policies/commands.ts",
    find: `new Set(["quota", "owner", "pin", "immutable"])`,
    replace: `new Set(["quota", "pin", "immutable"])`,
    suites: policies,
  },
  {
    name: "deletes what was only to be freed",
    file: "src/master/state/policies/ttl-commands.ts",
    find: `if (lifetime?.ttl.action !== "delete" || !hasExpired(`,
    replace: `if (lifetime === undefined || !hasExpired(`,
    suites: ttl,
  },
  {
    name: "deletes by a clock that is not trusted",
    file: "src/master/state/policies/ttl.ts",
    find: "Math.abs(clockDriftMs(from, now)) <= clockToleranceMs;",
    replace: "Math.abs(clockDriftMs(from, now)) >= 0;",
    suites: ttl,
  },
  {
    name: "deletes what is being written",
    file: "src/master/state/policies/ttl-commands.ts",
    find: "return of.lease === undefined || !isOpen(context.state, of.lease.session);",
    replace: "return of.holds === 0;",
    suites: ttl,
  },
  {
    name: "evicts pinned copies for others that can be loaded again",
    file: "src/worker/tiers/eviction.ts",
    find: "if (!pins.giveWay) return undefined;",
    replace: "if (pins.giveWay && victims.length < 0) return undefined;",
    suites: ["test/worker/tiers/eviction.test.ts", "test/worker/storage/block-store.test.ts"],
  },
  {
    name: "takes the duty from a holder that is live when another one gets it",
    file: "src/master/state/worker-commands.ts",
    find: 'of.holders.find((holder) => workerOf(context.state, holder)?.state !== "live")',
    replace: "of.holders[0]",
    suites: ["test/master/state/content/holders.test.ts"],
  },
  {
    name: "has copies evicted that a least number asks for",
    file: "src/master/replication/target-replicas.ts",
    find: "return holders.size <= min ?",
    replace: "return holders.size < 0 ?",
    suites: ["test/master/replication/replicator.test.ts"],
  },
  {
    name: "lets a writer add to a copy that is on its way to another tier",
    file: "src/worker/storage/sink.ts",
    find: "found?.stillness !== undefined;",
    replace: "found !== found;",
    suites: ["test/worker/storage/block-store.test.ts"],
  },
];
