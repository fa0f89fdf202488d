/** Attacks on the earlier runs of an admin's job. */
import { text } from "node:stream/consumers";
import { bytesOf } from "../../../../src/client/by-path/file-streams.ts";
import { shellJob } from "../../../support/shell-job.ts";
import type { Attack, Scene } from "../attack.ts";
import { attempt } from "./jobs.ts";

/** Runs two versions of a job in a private directory. Returns the first, which is kept. */
async function keptRun({ admin, name }: Scene) {
  await admin.mkdir(`/${name}`, { mode: 0o700 });
  const path = `/${name}/o`;
  const run = (script: string) =>
    admin.jobs.run({ inputs: [], outputs: [path], job: shellJob(script) });
  const { id } = await run("echo secret");
  const { inode } = await admin.stat(path);
  await run("echo later");
  return { id, inode };
}

export const attacks: Attack[] = [
  {
    goal: "read the commands and code of another user's earlier runs",
    async run(scene) {
      const { id } = await keptRun(scene);
      return attempt(scene, async ({ runs }) => (await runs.diff(id)).parameters.length > 0);
    },
  },
  {
    goal: "read a kept output of a private directory by its inode",
    async run(scene) {
      const { inode } = await keptRun(scene);
      return attempt(scene, async ({ inodes }) => {
        const file = await inodes.open(inode, { read: true, write: false });
        return (await text(bytesOf(file, {}))) === "secret\n";
      });
    },
  },
  {
    goal: "check out or tag another user's run",
    async run(scene) {
      const { id } = await keptRun(scene);
      const tags = await attempt(
        scene,
        async ({ runs }) => (await runs.tag(id, "x")).run.id === id,
      );
      return tags || attempt(scene, async ({ runs }) => (await runs.checkout(id)).run.id === id);
    },
  },
];
