/** Attacks on the masters' idea of who is calling, by raw RPC. */
import { hasCode } from "../../../../src/lib/errors.ts";
import { rootInodeId, rootMountId, type SessionId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import type { ClientCommand } from "../../../../src/rpc/protocol/client-commands.ts";
import { unwrap } from "../../../../src/rpc/protocol/command-result.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";
import { RpcClient } from "../../../../src/rpc/tcp/client.ts";
import { createCommand } from "../../support/master-cluster.ts";
import type { Attack, Scene } from "../attack.ts";

const within = { deadlineMs: 20_000, idempotent: true };
const root: Caller = { uid: 0, gid: 0, groups: [] };

/** Returns whether the master accepted the intruder's calls. */
export async function accepts(
  { cluster, intruder }: Scene,
  calls: (master: RpcClient) => Promise<unknown>,
): Promise<boolean> {
  const { host, rpcPort: port } = cluster.config.masters[0]!;
  const { credentials, kind } = intruder;
  const master = new RpcClient({ host, port, credentials, logger: silentLogger });
  try {
    await calls(master);
    return true;
  } catch (error) {
    const isRefusal =
      kind === "user"
        ? hasCode(error, "NotPermitted", "PermissionDenied", "SessionExpired")
        : hasCode(error, "Unauthenticated", "Unavailable", "ProtocolError");
    if (isRefusal) return false;
    throw error;
  } finally {
    master.close();
  }
}

async function open(master: RpcClient): Promise<SessionId> {
  return (await master.call(masterApi.openSession, { clientName: "test" }, within)).session;
}

/** Sends a command as the first request of a session. */
export async function execute(
  master: RpcClient,
  command: ClientCommand,
  { session, caller }: { session?: SessionId; caller?: Caller | undefined } = {},
): Promise<void> {
  session ??= await open(master);
  const request = { session, caller, sequence: 1, acknowledgedBelow: 0, atomic: false };
  const { results } = await master.call(
    masterApi.mutate,
    { ...request, commands: [command] },
    within,
  );
  unwrap(results[0]!, "Cannot attack");
}

function createAsRoot(scene: Scene, caller: Caller | undefined): Promise<boolean> {
  return accepts(scene, (master) =>
    execute(master, createCommand(rootInodeId, scene.name), { caller }),
  );
}

export const attacks: Attack[] = [
  { goal: "create a file as root by claiming uid 0", run: (scene) => createAsRoot(scene, root) },
  {
    goal: "create a file as root by naming no caller",
    run: (scene) => createAsRoot(scene, undefined),
  },
  {
    goal: "add an admin",
    run(scene) {
      const user = { name: scene.name, role: "admin", ...root } as const;
      return accepts(scene, (master) => execute(master, { kind: "addUser", user }));
    },
  },
  {
    goal: "create a token for an admin",
    async run(scene) {
      const { admin, name } = scene;
      await admin.users.add({ name, role: "admin", ...root });
      return accepts(scene, (master) =>
        master.call(masterApi.createToken, { name, ttlMs: 1000 }, within),
      );
    },
  },
  {
    goal: "create an S3 key for an admin",
    async run(scene) {
      const { admin, name } = scene;
      await admin.users.add({ name, role: "admin", ...root });
      return accepts(scene, (master) =>
        master.call(masterApi.createS3Key, { name, ttlMs: 1000 }, within),
      );
    },
  },
  {
    goal: "pose as a gateway to get the secret of an S3 key",
    async run(scene) {
      const { admin, name } = scene;
      await admin.users.add({ name, role: "admin", ...root });
      const { accessKeyId: id } = await admin.users.createS3Key(name);
      return accepts(scene, (master) => master.call(masterApi.findS3Key, { id }, within));
    },
  },
  {
    goal: "download a backup of the metadata",
    run: (scene) =>
      accepts(scene, (master) => master.stream(masterApi.backup, {}, new AbortController()).next()),
  },
  {
    goal: "pose as a worker to get the mounts' credentials",
    run: (scene) => accepts(scene, (master) => master.call(masterApi.mountTargets, {}, within)),
  },
  {
    goal: "pose as a worker to use up a mount's rate limit",
    run: (scene) => {
      const limit = { mount: rootMountId, layer: undefined, resource: "requests" } as const;
      const request = { ...limit, priority: "demand", wanted: 0, owed: 1000 } as const;
      return accepts(scene, (master) => master.call(masterApi.takeUfsTokens, request, within));
    },
  },
  {
    goal: "take over another's session",
    async run(scene) {
      const session = await open(scene.admin.masters.leader);
      return accepts(scene, (master) =>
        execute(master, { kind: "resumeSession", keptDrafts: [] }, { session }),
      );
    },
  },
  {
    goal: "replay the results of another's session",
    async run(scene) {
      const victim = scene.admin.masters.leader;
      const session = await open(victim);
      const command = createCommand(rootInodeId, scene.name);
      await execute(victim, command, { session });
      return accepts(scene, (master) => execute(master, command, { session }));
    },
  },
  {
    goal: "read the status of any inode by repeating a request with another command",
    isAlwaysRefused: true,
    async run(scene) {
      const { inode: parent } = await scene.admin.mkdir(`/${scene.name}`, { mode: 0o700 });
      const commands = [{ kind: "rmdir", parent, name: "none" } as const];
      let isShown = false;
      await accepts(scene, async (master) => {
        const session = await open(master);
        await execute(master, { kind: "resumeSession", keptDrafts: [] }, { session });
        const repeated = { session, sequence: 1, acknowledgedBelow: 0, atomic: false, commands };
        const { postOpAttributes } = await master.call(masterApi.mutate, repeated, within);
        isShown = postOpAttributes !== undefined;
      });
      return isShown;
    },
  },
  {
    goal: "keep another's session alive",
    async run(scene) {
      const session = await open(scene.admin.masters.leader);
      return accepts(scene, (master) => master.call(masterApi.keepSession, { session }, within));
    },
  },
  {
    goal: "close another's session",
    async run(scene) {
      const victim = scene.admin.masters.leader;
      const session = await open(victim);
      await accepts(scene, (master) => master.call(masterApi.closeSession, { session }, within));
      return victim.call(masterApi.keepSession, { session }, within).then(
        () => false,
        () => true,
      );
    },
  },
];
