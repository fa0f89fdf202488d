import { statSync, utimesSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { eventually } from "./eventually.ts";

/** Waits until a change gives any local file a later ctime. The kernel's clock for that advances in ticks. */
export async function nextCtime(): Promise<void> {
  await using probe = await mkdtempDisposable(join(tmpdir(), "weir-ctime-"));
  const ctimeOf = () => statSync(probe.path, { bigint: true }).ctimeNs;
  const before = ctimeOf();
  await eventually("a later ctime", () => {
    utimesSync(probe.path, 1, 1);
    return ctimeOf() > before;
  });
}
