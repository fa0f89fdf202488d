/** Attacks with reserved inode ids, their tokens and `createFile`. */
import { text } from "node:stream/consumers";
import type { BlockFileId } from "../../../../src/blocks/types.ts";
import { WeirClient } from "../../../../src/client/client.ts";
import { rootInodeId, type WriteId } from "../../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import type { BlockToken } from "../../../../src/security/block-tokens.ts";
import { newFile } from "../../../support/new-files.ts";
import { type Attack, intruderUid, type Scene } from "../attack.ts";
import { mountFiles, overNats, refused } from "./blocks.ts";

const forged = "a forgery.";
const owner = { uid: intruderUid, gid: intruderUid };

async function asIntruder<T>(
  { intruder: { config } }: Scene,
  use: (client: WeirClient) => Promise<T>,
) {
  const client = await WeirClient.connect({ config, logger, name: "intruder" }).catch(refused);
  return (
    client &&
    use(client)
      .catch(refused)
      .finally(() => client.close())
  );
}

async function tokenFor({ masters }: WeirClient, writeId: WriteId) {
  const limits = { deadlineMs: 10_000, idempotent: true };
  return (await masters.call(masterApi.reservationToken, { writeId }, limits)).token;
}

async function put(scene: Scene, blockFile: BlockFileId, token: BlockToken | undefined) {
  const request = { files: [{ blockFile, bytes: Buffer.from(forged) }], token };
  return (
    (await overNats(scene, (blocks, worker) =>
      blocks.putWhole!(worker, request).then(() => true),
    )) === true
  );
}

export const attacks: Attack[] = [
  {
    goal: "store data under another client's reserved id",
    async run(scene) {
      const victim = await scene.admin.inodes.commits.reserve();
      const isStored = await asIntruder(scene, async (client) => {
        const own = await tokenFor(client, (await client.inodes.commits.reserve()).writeId);
        const stolen = await tokenFor(client, victim.writeId).catch(refused);
        return (await put(scene, victim, own)) || put(scene, victim, stolen);
      });
      return isStored === true;
    },
  },
  {
    goal: "plant a whole block file for a UFS object with its read token",
    async run(scene) {
      const { open } = await mountFiles(scene);
      return put(scene, open.blockFile, open.token);
    },
  },
  {
    goal: "replace a committed file's data with the token of its reservation",
    isAlwaysRefused: true,
    async run(scene) {
      const { admin, name } = scene;
      const file = await newFile(admin, rootInodeId, name);
      const token = await tokenFor(admin, file.reserved.writeId);
      await admin.inodes.commits.commit(file);
      return (
        (await put(scene, file.reserved, token)) ||
        (await text(admin.readFile(`/${name}`))) !== name
      );
    },
  },
  {
    goal: "create a file with another client's reserved id",
    isAlwaysRefused: true,
    async run(scene) {
      const { admin, name } = scene;
      const { inode } = await admin.mkdir(`/${name}`, { mode: 0o777 });
      const file = await newFile(admin, inode, "f");
      await asIntruder(scene, async ({ inodes: { commits } }) => {
        const reserved = { ...file.reserved, session: (await commits.reserve()).session };
        await commits.commit({ ...file, ...owner, reserved, data: Buffer.alloc(0) });
      });
      return admin.exists(`/${name}/f`);
    },
  },
  {
    goal: "create a setuid file of root in one command",
    async run(scene) {
      const { admin, name } = scene;
      const { inode } = await admin.mkdir(`/${name}`, { mode: 0o777 });
      const changes = [{ kind: "setAttributes", uid: 0, gid: 0, mode: 0o4755 }] as const;
      await asIntruder(scene, async (client) =>
        client.inodes.commits.commit({ ...(await newFile(client, inode, "f")), ...owner, changes }),
      );
      return admin.exists(`/${name}/f`);
    },
  },
  {
    goal: "probe or create a name below a private directory",
    async run(scene) {
      const { admin, name } = scene;
      await admin.mkdir(`/${name}`, { mode: 0o700 });
      const { inode } = await admin.mkdir(`/${name}/open`, { mode: 0o777 });
      const answer = await asIntruder(scene, async (client) => {
        const { commits } = client.inodes;
        const file = { ...(await newFile(client, inode, "f")), ...owner };
        return (await commits.isNameFree(inode, "f").catch(refused)) ?? commits.commit(file);
      });
      return answer !== undefined;
    },
  },
];
