/**
 * `eviction`: compares the hit rates of LRFU, LRU and Belady's algorithm on recorded access traces
 * (test/traces). The results are the same on every machine.
 */
import { loadConfig } from "../src/lib/config/config.ts";
import { byFuture, byOrder, hitRate, readTrace } from "../test/support/access-trace.ts";
import { compare, type Figure, figure } from "./figure.ts";
import type { BenchOptions } from "./main.ts";

export async function run(_options: BenchOptions): Promise<Figure[]> {
  const { halfLifeMs } = loadConfig({}).worker.eviction;
  const trace = readTrace("build");
  return [0.05, 0.1, 0.2, 0.35, 0.5, 0.7].map((part) => {
    const percent = (evictionScore: Parameters<typeof hitRate>[2]) =>
      100 * hitRate(trace, part, evictionScore);
    const max = percent(byFuture(trace)).toFixed(1);
    const setup = `tier of ${100 * part} % of all bytes, of which at most ${max} % can be found`;
    return compare(figure("eviction", "hits", percent(byOrder({ halfLifeMs })), "%", setup), {
      ...{ name: "LRU", value: percent(byOrder({ halfLifeMs: 0 })) },
    });
  });
}
