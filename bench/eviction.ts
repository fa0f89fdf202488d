/**
 * `eviction`: compares the hit rates of Weir, LRU and Belady's algorithm on recorded access traces
 * (test/traces). The results are the same on every machine.
 */
import {
  byFuture,
  byRecency,
  hitRate,
  policyHitRate,
  readTrace,
} from "../test/support/access-trace.ts";
import { compare, type Figure, figure } from "./figure.ts";
import type { BenchOptions } from "./options.ts";

export async function run(_options: BenchOptions): Promise<Figure[]> {
  const trace = readTrace("build");
  return [0.05, 0.1, 0.2, 0.35, 0.5, 0.7].map((part) => {
    const percent = (evictionScore: Parameters<typeof hitRate>[2]) =>
      100 * hitRate(trace, part, evictionScore);
    const max = percent(byFuture(trace)).toFixed(1);
    const setup = `tier of ${100 * part} % of all bytes, in which Belady's algorithm hits ${max} %`;
    return compare(figure("eviction", "hits", 100 * policyHitRate(trace, part), "%", setup), {
      name: "LRU",
      value: percent(byRecency),
    });
  });
}
