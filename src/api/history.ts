/** Converts checkouts, tags and the differences between runs to their JSON form. */
import type { RunDifferences } from "../client/lineage/history/diff.ts";
import type { Checkout, Tagged } from "../client/lineage/history/runs.ts";
import { summaryOf } from "../client/lineage/history/summaries.ts";
import { toApiPath } from "./paths.ts";
import type { CheckoutResult, RunDiff, TagResult } from "./schemas/history.ts";

export function checkoutOf({ run, steps, warnings }: Checkout): CheckoutResult {
  return { finished: true, run: summaryOf(run), steps: [...steps], warnings: [...warnings] };
}

export function taggedOf({ run, kept, warnings }: Tagged): TagResult {
  return { ...summaryOf(run), kept: kept.map(({ id }) => id), warnings: [...warnings] };
}

/** @param options.showsEnvironment Include the values of variables, which may be secrets. */
export function diffOf(found: RunDifferences, { showsEnvironment = false } = {}): RunDiff {
  const files = (side: RunDifferences["inputs"]) =>
    side.map(({ path, change }) => ({ path: toApiPath(path), change }));
  const variables = found.environment.map(({ name, ...values }) => ({
    name,
    ...(showsEnvironment && values),
  }));
  return {
    from: found.from,
    to: found.to,
    upstream: [...found.upstream],
    code: [...found.code],
    parameters: [...found.parameters, ...variables],
    packages: [...found.packages],
    inputs: files(found.inputs),
    outputs: files(found.outputs),
    metrics: [...found.metrics],
  };
}
