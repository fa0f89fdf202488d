/**
 * Checks that each directory's usage is the sum over its children and their subtrees. Also checks
 * policy rows against inode flags and the global policy counts. Pure.
 */
import type { InodeId } from "../../lib/ids.ts";
import { type Usage, usageCarryBytes } from "../../rpc/protocol/namespace.ts";
import { type PathPolicy, pathPolicy } from "../../rpc/protocol/path-policy.ts";
import { treeKey } from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import { bitsOf, countsOf, type PolicyCounts } from "../state/core/path-policies.ts";
import { weightOf } from "../state/core/usage.ts";
import { type CheckContext, facts, recordOf } from "./check-context.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";

/** The check that failed, the actual state and the expected state. */
type Problem = readonly [check: CheckName, is: string, wanted: string];

export class UsageRows {
  readonly #context: CheckContext;
  #policy: PathPolicy | undefined;
  readonly #counts: Record<keyof PolicyCounts, number> = { ...countsOf(undefined) };

  readonly #shares: InodeId[] = [];

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** Records the current inode's policy row. */
  policy(key: string, value: Uint8Array): void {
    this.#policy = recordOf(this.#context, pathPolicy, key, value);
  }

  /**
   * Finishes checking one inode and returns the problems found. `parent` is the directory that the
   * inode's usage is charged to.
   */
  end(inode: model.Inode, parent: InodeId | undefined): readonly Problem[] {
    const { mode } = this.#context;
    if (mode !== "garbage") this.#charge(inode, parent);
    const policy = this.#policy;
    this.#policy = undefined;
    const problems: Problem[] = [];
    const bits = policy === undefined ? undefined : bitsOf(policy);
    if (bits !== inode.policies) {
      const is = `has policy flags ${inode.policies ?? 0}`;
      problems.push(["policies", is, `${bits ?? 0}, matching its policy row`]);
    }
    if (inode.kind !== "directory" && inode.usage !== undefined) {
      problems.push(["usage", "has usage totals but is not a directory", "none"]);
    }
    if (mode !== "check") return problems;
    if (policy?.cacheShare !== undefined) this.#shares.push(inode.id);
    const counts = countsOf(policy);
    for (const name of Object.keys(counts) as (keyof PolicyCounts)[]) {
      this.#counts[name] += counts[name];
    }
    return problems;
  }

  #charge(inode: model.Inode, parent: InodeId | undefined): void {
    const { relation } = this.#context;
    const add = (directory: InodeId, usage: Usage, sign: 1 | -1) => {
      const { bytesAbove = 0, unpersistedBytesAbove = 0, ...exact } = usage;
      const addField = (field: keyof typeof exact, value: number) => {
        if (value !== 0) relation.add(facts.usage(directory, field), sign * value);
      };
      for (const field of Object.keys(exact) as (keyof typeof exact)[])
        addField(field, exact[field]);
      // Add the high-order parts of the byte counts separately, because the sum could exceed 2^53.
      addField("bytes", bytesAbove * usageCarryBytes);
      addField("unpersistedBytes", unpersistedBytesAbove * usageCarryBytes);
    };
    const { usage } = inode;
    if (usage !== undefined) add(inode.id, usage, 1);
    if (parent === undefined) return;
    add(parent, weightOf(inode), -1);
    if (usage !== undefined) add(parent, usage, -1);
  }

  /** Checks the global policy counts after all rows are read. */
  counts(): void {
    const recorded = this.#context.tables.tree;
    const [is, wanted] = [recorded?.shares ?? [], this.#shares].map(
      (ids) => ids.join(", ") || "empty",
    );
    if (is !== wanted) {
      const subject = `the list of shares of the cache (${treeKey})`;
      this.#context.report({ check: "policies", subject, is: `is ${is}`, wanted: wanted! });
    }
    for (const name of Object.keys(this.#counts) as (keyof PolicyCounts)[]) {
      if ((recorded?.[name] ?? 0) === this.#counts[name]) continue;
      this.#context.report({
        check: "policies",
        subject: `the number of ${name} (${treeKey})`,
        is: `is ${recorded?.[name] ?? 0}`,
        wanted: `${this.#counts[name]}`,
      });
    }
  }
}
