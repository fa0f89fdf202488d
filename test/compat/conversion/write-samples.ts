/**
 * Writes the samples with the released builds, as root: `node --import tsx` this file. Their tokens
 * last ten years, which is the limit. There is no other reason to run it, unless scenario.ts grows.
 */
import { execFileSync } from "node:child_process";
import { cp, writeFile } from "node:fs/promises";
import { basename } from "node:path";
import { releasedBuild } from "../../support/released-builds.ts";
import { withHome } from "./home.ts";
import { oldFormats, sampleOf } from "./samples.ts";
import { fillAndStop, prepare } from "./scenario.ts";

// `weir start` issues new certificates, so the samples need no private keys.
const excluded = ["*.pem", "ca.*", "logs", "audit", "LOG*"].map((name) => `--exclude=${name}`);

const writes = oldFormats.map((format) =>
  withHome(async (home) => {
    home.build = await releasedBuild(format);
    await prepare(home);
    await home.start();
    await home.stop();
    for (const each of home.masters)
      await cp(each, home.at("earlier", basename(each)), { recursive: true });
    await home.start();
    const observed = await fillAndStop(home);
    await writeFile(home.at("observed.json"), JSON.stringify({ home: home.path, ...observed }));
    execFileSync("tar", ["-czf", sampleOf(format), ...excluded, "-C", home.path, "."]);
  }),
);
// A failure must not end the process while the other cluster runs.
await Promise.allSettled(writes);
await Promise.all(writes);
