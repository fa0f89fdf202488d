/** Lays out `weir --help`, which must fit on a screen. */
import { type Command, Help } from "commander";

/** The everyday commands by task, each with a summary that fits on one line. */
const everyday: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  "Run a local cluster:": {
    start: "Start a cluster in this directory, with a mount at ./mnt",
    stop: "Persist dirty data, then stop the cluster",
    destroy: "Delete the stopped cluster's state",
  },
  "Work with data:": {
    fs: "Read and write files, mount storage, and load the cache",
    fuse: "Mount the namespace as a directory on this machine",
    policy: "Set pins, replication, quotas, TTLs and migrations",
    "data-set": "List, name, compare and roll back generations of data sets",
    trash: "List, restore and empty deleted files",
    "data-jobs": "Follow or cancel loads and other background work",
    writeback: "Inspect changes on their way to storage, and conflicts",
  },
  "Compute files that can be recomputed:": {
    run: "Run a program on a worker, and record its lineage",
    repro: "Run the jobs whose inputs or code have changed",
    lineage: "Inspect recorded jobs, and recover lost files",
  },
};

/** The remaining commands by task. Only their names are shown. */
const others: Readonly<Record<string, readonly string[]>> = {
  Monitor: ["status", "dashboard", "stats", "top", "processes", "logs"],
  Diagnose: ["doctor", "bench", "fsck", "journal"],
  Maintain: ["cluster", "host", "workers", "backup"],
  Secure: ["login", "logout", "user", "token", "whoami", "cert", "join-token"],
  Deploy: ["join", "master", "worker", "gateway", "kubernetes", "slurm", "completion"],
};
const othersHeading = "Operate a cluster (see weir COMMAND --help):";

const examples = `
Examples:
  $ weir start --tour
  $ weir fs mount /data file:///srv/data --read-only
  $ weir run --in /data/a.txt --out /b.txt -- sort -o {out} {in}`;

/** Groups the commands of `program` by task. Call it after registering them. */
export function groupByTask(program: Command): void {
  for (const command of program.commands) {
    const name = command.name();
    const found = Object.entries(everyday).find(([, summaries]) => name in summaries);
    command.helpGroup(found?.[0] ?? othersHeading).summary(found?.[1][name] ?? "");
  }
  program.addHelpText("after", examples).configureHelp({
    subcommandTerm: (command) => command.name(),
    formatItemList: (heading, items, help) => {
      const byTask = Object.entries(others).map(([task, names]) =>
        help.formatItem(`${task}:`, help.padWidth(program, help), names.join(", "), help),
      );
      return new Help().formatItemList(heading, heading === othersHeading ? byTask : items, help);
    },
  });
}
