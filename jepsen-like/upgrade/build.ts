/** Builds the old release ahead of a run, whose namespaces reach no package registry. */
import { releasedBuild } from "../../test/support/released-builds.ts";
import { oldFormat } from "./releases.ts";

await releasedBuild(oldFormat).catch((error: unknown) => {
  process.stderr.write(`${(error as Error).message}\n`);
  process.exitCode = 1;
});
