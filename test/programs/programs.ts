/** All programs, by the names that the command line has for them. */
import { type Program, script } from "./program.ts";
import { randomCalls } from "./random-calls.ts";
import { runNode } from "./run.ts";
import { sqlite } from "./sqlite.ts";

/** Wraps a concurrent, single-process program that verifies its own results. */
function inLanes(file: string, does: string): Program {
  return {
    does,
    isCompared: false,
    run: async ({ directory, seconds, seed }) => {
      // One thread per lane, so that all lanes can have a call in flight.
      const environment = { UV_THREADPOOL_SIZE: "64" };
      return (await runNode(file, [directory, seconds, seed], environment)).trim();
    },
  };
}

export const programs: Readonly<Record<string, Program>> = {
  git: script("git.sh", "clone of this repository, commits, a merge, gc, fsck"),
  trees: script("trees.sh", "tar, rsync --delete, cp -a"),
  editors: script("editors.sh", "sed -i, saves by rename as vim does"),
  compiler: script("compiler.sh", "make -j with gcc"),
  maps: script("maps.py", "memory maps and random access, as by numpy"),
  sqlite,
  fio: script("fio.sh", "fio --verify in all patterns"),
  npm: script("npm.sh", "npm ci of this project from a cache, and tests"),
  appends: inLanes("appends.ts", "small files that grow while many open and read them"),
  lanes: inLanes("lanes.ts", "64 readers and writers at a time, all data verified"),
  calls: randomCalls,
};
