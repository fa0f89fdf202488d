/** Attacks on the contents of a private directory, by guessing inode ids. */
import { WeirError } from "../../../../src/lib/errors.ts";
import type { InodeId } from "../../../../src/lib/ids.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import type { RpcClient } from "../../../../src/rpc/tcp/client.ts";
import type { Attack, Scene } from "../attack.ts";
import { accepts, execute } from "./identity.ts";
import { directoryTopic, inodeTopic } from "../../../../src/rpc/protocol/master/feed.ts";
import { watchFeed } from "../../../support/feed.ts";

const within = { deadlineMs: 20_000 };
const consistency = "linearizable";

interface Target extends Scene {
  readonly path: string;
  readonly directory: InodeId;
  readonly inode: InodeId;
}

/** Attacks a world-writable file in a world-writable directory, inside a private directory. */
function attack(
  goal: string,
  calls: (master: RpcClient, target: Target) => Promise<unknown>,
): Attack {
  return {
    goal,
    async run(scene) {
      const { admin, name } = scene;
      await admin.mkdir(`/${name}`, { mode: 0o700 });
      const { inode: directory } = await admin.mkdir(`/${name}/open`, { mode: 0o777 });
      const path = `/${name}/open/file`;
      const { inode } = await admin.writeFile(path, Buffer.from("private"), { mode: 0o666 });
      return accepts(scene, (master) => calls(master, { ...scene, path, directory, inode }));
    },
  };
}

const layoutOf = (master: RpcClient, inode: InodeId, length = 7) =>
  master.call(masterApi.layout, { inode, offset: 1, length, consistency, opened: true }, within);

function requireRevealed(isRevealed: boolean): void {
  if (!isRevealed) throw new WeirError("PermissionDenied", "The response omits it");
}

export const attacks: Attack[] = [
  attack("read a file in a private directory", (master, { inode }) => layoutOf(master, inode)),
  attack("read a file deleted from a private directory", async (master, { admin, path, inode }) => {
    await admin.remove(path);
    await layoutOf(master, inode);
  }),
  attack("stat a file in a private directory", (master, { inode }) =>
    master.call(masterApi.persistProgress, { inode }, within),
  ),
  attack("count the changes in a private directory", (master, { inode }) =>
    master.call(masterApi.pendingChanges, { inode, lastOp: undefined }, within),
  ),
  attack("list the write-back in a private directory", (master, { inode }) =>
    master.call(
      masterApi.writebackAt,
      { inode, after: undefined, onlyFailed: false, limit: 9 },
      within,
    ),
  ),
  attack("ask what write-back in a private directory waits for", (master, { inode }) =>
    master.call(masterApi.writebackWait, { inode }, within),
  ),
  attack("list below a private directory", (master, { directory }) =>
    master.call(masterApi.list, { directory, after: undefined, limit: 9, consistency }, within),
  ),
  attack("truncate a file in a private directory", (master, { inode }) =>
    execute(master, { kind: "truncate", inode, size: 0 }),
  ),
  attack("delete below a private directory", (master, { directory }) =>
    execute(master, { kind: "unlink", parent: directory, name: "file", held: false }),
  ),
  attack("hold a version of an unreadable file", async (master, { admin, name, path, inode }) => {
    await admin.setAttributes(`/${name}`, { mode: 0o755 });
    await admin.setAttributes(path, { mode: 0o600 });
    await execute(master, { kind: "retain", inode, version: 1 });
  }),
  attack(
    "watch changes in a private directory",
    async (master, { admin, path, inode, directory }) => {
      const { appliedIndex: after } = await master.call(masterApi.status, { exact: false }, within);
      await admin.setAttributes(path, { mode: 0o644 });
      const feed = await watchFeed(master, [inodeTopic(inode), directoryTopic(directory)], after);
      const changes = await feed.changes().finally(feed.close);
      requireRevealed(changes.some(({ inodes }) => inodes.includes(inode)));
    },
  ),
];
