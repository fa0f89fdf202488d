/**
 * Step 3: kills the leader while a client is writing files. Checks that every write succeeds, and
 * that the remaining masters have each file with its content.
 */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import pMap from "p-map";
import { expectEqual, leaderOf, type Step, type TourContext, withoutRestarts } from "../step.ts";
import { durationText } from "../../../lib/units.ts";

const directory = "/tour/files";
const paths = Array.from({ length: 300 }, (_, index) => `${directory}/${index}.txt`);
const killAtIndex = 100;
const concurrency = 8;

export const leaderKill: Step = {
  title: "The leader killed during writes",
  async run(tour) {
    const { client, signal } = tour;
    await client.mkdir(directory);
    const leader = await leaderOf(tour);
    let slowestMs = 0;
    const write = async (path: string, index: number) => {
      if (index === killAtIndex) await leader.kill();
      const startedMs = performance.now();
      // An exclusive create would fail if a retry were applied a second time.
      await client.writeFile(path, Buffer.from(path), { exclusive: true });
      slowestMs = Math.max(slowestMs, performance.now() - startedMs);
    };
    return withoutRestarts(tour, leader, async () => {
      await pMap(paths, write, { concurrency, signal });
      await checkFiles(tour);
      const successor = await leaderOf(tour);
      return [
        `kill -9 of ${leader.name} at file ${killAtIndex} of ${paths.length}; ${successor.name} took over`,
        `no write failed, the slowest took ${durationText(slowestMs)}, and all files read back intact`,
      ];
    });
  },
};

async function checkFiles({ client, mount, signal }: TourContext): Promise<void> {
  const check = async (path: string) =>
    expectEqual(`content of ${path}`, await text(client.readFile(path)), path);
  await pMap(paths, check, { concurrency, signal });
  if (mount === undefined) return;
  expectEqual("files on the mount", (await readdir(join(mount, directory))).length, paths.length);
}
