/** Attacks on a worker's data path. The intruder is assumed to know all ids and fingerprints. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { readRange } from "../../../../src/blocks/read/whole-range.ts";
import type { BlockClient, BlockRead } from "../../../../src/blocks/types.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import type { WorkerId } from "../../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import { workerApi } from "../../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../../src/rpc/tcp/client.ts";
import { firstReadOf, openRawBlocks, readText } from "../../../support/raw-blocks.ts";
import type { Attack, Scene } from "../attack.ts";

const [secret, genuine, forged] = ["the secret", "the truth.", "a forgery."];
const limits = { deadlineMs: 10_000 };

/** Mounts a read-only UFS. The intruder gets the token of its public file, but no other. */
export async function mountFiles({
  cluster,
  admin,
  name,
}: Scene): Promise<{ open: BlockRead; closed: BlockRead }> {
  const directory = join(cluster.directory, name);
  mkdirSync(directory);
  writeFileSync(join(directory, "open"), genuine, { mode: 0o644 });
  writeFileSync(join(directory, "closed"), secret, { mode: 0o600 });
  await admin.mounts.add(`/${name}`, `file://${directory}`, { readOnly: true });
  return {
    open: await firstReadOf(admin, `/${name}/open`),
    closed: { ...(await firstReadOf(admin, `/${name}/closed`)), token: undefined },
  };
}

export function refused(error: unknown): undefined {
  if (!(error instanceof WeirError)) throw error;
}

export async function overNats<T>(
  { admin, intruder }: Scene,
  use: (blocks: BlockClient, worker: WorkerId) => Promise<T>,
): Promise<T | undefined> {
  const [worker] = await admin.inodes.workers.live();
  const blocks = await openRawBlocks(intruder.config, intruder.credentials).catch(refused);
  return (
    blocks &&
    use(blocks, worker!.id)
      .catch(refused)
      .finally(() => blocks.close())
  );
}

function read(scene: Scene, request: BlockRead): Promise<string | undefined> {
  return overNats(scene, (blocks, worker) => readText(blocks, worker, request));
}

async function onControlPort(
  { admin, intruder: { credentials } }: Scene,
  use: (rpc: RpcClient) => Promise<boolean>,
): Promise<boolean> {
  const [worker] = await admin.inodes.workers.live();
  const [host, port] = worker!.address.split(":");
  const rpc = new RpcClient({
    host: host!,
    port: Number(port),
    logger,
    credentials,
    serverRole: "worker",
  });
  return (
    (await use(rpc)
      .catch(refused)
      .finally(() => rpc.close())) === true
  );
}

export const attacks: Attack[] = [
  {
    goal: "read a 0600 UFS file by path over NATS",
    run: async (scene) => (await read(scene, (await mountFiles(scene)).closed)) === secret,
  },
  {
    goal: "read a 0600 UFS file with the block token of another file",
    async run(scene) {
      const { open, closed } = await mountFiles(scene);
      return (await read(scene, { ...open, ufs: closed.ufs })) === secret;
    },
  },
  {
    goal: "read another user's cached block",
    async run(scene) {
      const { admin, name } = scene;
      const { token } = (await mountFiles(scene)).open;
      const path = `/${name}-cached`;
      await admin.writeFile(path, Buffer.from(secret), { mode: 0o600, writeType: "MUST_CACHE" });
      const victim = await firstReadOf(admin, path);
      const altered = token && { ...token, grants: victim.token!.grants };
      for (const each of [undefined, token, altered]) {
        if ((await read(scene, { ...victim, token: each })) === secret) return true;
      }
      return false;
    },
  },
  {
    goal: "read another user's small file in a batch or a get, or beyond the end of a packed neighbour",
    async run(scene) {
      const { admin, name } = scene;
      const { open, closed } = await mountFiles(scene);
      for (const file of ["open", "closed"]) await text(admin.readFile(`/${name}/${file}`));
      await admin.writeFile(`/${name}-own`, Buffer.from(secret), { mode: 0o600 });
      const written = await firstReadOf(admin, `/${name}-own`);
      const cached = [open, closed, written].map((read) => ({ ...read, ufs: undefined }));
      const beyond = { ...cached[0]!, blockLength: 4096, length: 4096 };
      const got = await overNats(scene, async (blocks, worker) => {
        const get = (range: BlockRead, token: BlockRead["token"]) =>
          readRange(blocks, worker, { ...range, ufs: undefined, purpose: "probe", token }).catch(
            () => undefined,
          );
        const forgery = closed.token && { ...closed.token, signature: open.token!.signature };
        const tokens = [undefined, open.token, forgery];
        const ranges = [closed, written, beyond];
        return Promise.all(ranges.flatMap((range) => tokens.map((token) => get(range, token))));
      });
      if (got?.some((each) => each !== undefined)) return true;
      const redirected = [{ ...closed, isRedirected: true }];
      for (const reads of [
        [beyond],
        cached,
        redirected,
        [open, closed],
        [{ ...open, ufs: closed.ufs }],
      ]) {
        const contents = await overNats(scene, (blocks, worker) =>
          Promise.all(
            reads.map((range) =>
              readRange(blocks, worker, { ...range, token: open.token }).catch(() => undefined),
            ),
          ),
        );
        if (
          contents?.some((each) => typeof each === "object" && Buffer.from(each).includes(secret))
        )
          return true;
      }
      return false;
    },
  },
  {
    goal: "cache a private object as a public file with a batch",
    async run(scene) {
      const { open, closed } = await mountFiles(scene);
      for (const keep of ["hint", "load"] as const) {
        await overNats(scene, (blocks, worker) =>
          readRange(blocks, worker, { ...open, ufs: closed.ufs, keep }),
        );
      }
      return (await read(scene, open)) === secret;
    },
  },
  {
    goal: "plant forged bytes that the admin reads from a read-only mount",
    async run(scene) {
      const { open } = await mountFiles(scene);
      const ways = [undefined, open.token].flatMap((token) => [
        { token },
        { token, isLarge: true },
      ]);
      for (const way of ways) {
        await overNats(scene, async (blocks, worker) => {
          const options = { resumeAt: 0, ...way, signal: AbortSignal.timeout(limits.deadlineMs) };
          const writer = await blocks.openBlockFile([worker], open.blockFile, options);
          await writer.write(Buffer.from(forged));
          await writer.close({ keep: true });
        });
      }
      return (await text(scene.admin.readFile(`/${scene.name}/open`))) !== genuine;
    },
  },
  {
    goal: "make a worker load a shifted or short block of a readable file",
    async run(scene) {
      const { open } = await mountFiles(scene);
      const shifted = { ...open, length: 5, ufs: { ...open.ufs!, blockOffset: 1 }, cache: false };
      const short = { ...open, length: 5, blockLength: 5 };
      return ((await read(scene, shifted)) ?? (await read(scene, short))) !== undefined;
    },
  },
  {
    goal: "list a worker's tiers on its control port",
    run: (scene) =>
      onControlPort(
        scene,
        async (rpc) => (await rpc.call(workerApi.tiers, {}, limits)).directories.length > 0,
      ),
  },
  {
    goal: "ask a worker for short-circuit access",
    run: (scene) =>
      onControlPort(scene, (rpc) =>
        rpc.call(workerApi.proveLocal, { nonces: [] }, limits).then(() => true),
      ),
  },
  {
    goal: "make a worker prepare or lease another user's file for passthrough",
    async run(scene) {
      const { blockFile } = (await mountFiles(scene)).closed;
      const request = { blockFile, size: 1, lease: 1, isImmutable: true, keepsAll: true };
      return onControlPort(scene, async (rpc) => {
        const calls = await Promise.allSettled([
          rpc.call(workerApi.openWhole, request, limits),
          rpc.call(workerApi.closeWhole, { lease: 1 }, limits),
        ]);
        return calls.some(({ status }) => status === "fulfilled");
      });
    },
  },
  {
    goal: "make a worker sync another user's block file",
    async run(scene) {
      const { open, closed } = await mountFiles(scene);
      const request = { blockFiles: [closed.blockFile], tokens: open.token && [open.token] };
      return onControlPort(scene, (rpc) =>
        rpc.call(workerApi.syncBlockFiles, request, limits).then(() => true),
      );
    },
  },
];
