/**
 * An in-process master with the real state machine, RPC server, and session and namespace handlers.
 * Its workers are in-memory fakes.
 */
import { loadConfig, type SecurityConfig } from "../../src/lib/config/config.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type { InodeId, WorkerId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { Identities } from "../../src/master/auth/identities.ts";
import type { MasterParts, MasterServer } from "../../src/master/handlers/context.ts";
import { serveNamespace } from "../../src/master/handlers/namespace/lookups.ts";
import { serveSessions } from "../../src/master/handlers/sessions.ts";
import type { AppliedEntry } from "../../src/master/state/machine.ts";
import { inodeOf, statusOf } from "../../src/master/state/core/queries.ts";
import type { Command, Request } from "../../src/rpc/protocol/commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import { ManualClock } from "../support/manual-clock.ts";
import { blockSizeBytes, Machine, requestOf } from "../master/state/machine-fixture.ts";
import { authorize } from "../../src/master/auth/gate.ts";
import { Freshness } from "../../src/master/ufs-sync/freshness.ts";
import { insecurePrincipal } from "../../src/security/principal.ts";

export class StateMaster {
  readonly machine: Machine;
  readonly holders: readonly WorkerId[];
  /** Requests received and commands applied, in order. */
  readonly calls: string[] = [];
  readonly requests: Request[] = [];
  /** Name of an RPC method that should fail. */
  refuses: string | undefined;
  /** Called for each applied entry, in place of the change feed. */
  onApplied: (applied: AppliedEntry) => void = () => undefined;
  readonly #rpc: RpcServer;

  static async start(security: SecurityConfig = loadConfig({}).security): Promise<StateMaster> {
    const clock = new ManualClock();
    const identities = await Identities.open({
      security,
      ownUid: 0,
      ownGid: 0,
      clock,
      logger: silentLogger,
    });
    const rpc = await RpcServer.listen({
      host: "127.0.0.1",
      port: 0,
      logger: silentLogger,
      authorize: (method, request) => authorize(identities, insecurePrincipal, method, request),
    });
    return new StateMaster(rpc, Machine.make());
  }

  private constructor(rpc: RpcServer, machine: Machine) {
    this.machine = machine;
    const { calls } = this;
    this.#rpc = rpc;
    this.holders = [this.machine.worker("one"), this.machine.worker("two")];
    const counting = {
      handle: (method: { name: string }, handler: (request: never, call: never) => unknown) => {
        rpc.handle(method as never, (request, call) => {
          calls.push(method.name);
          if (method.name === this.refuses)
            throw new WeirError("Unavailable", `Cannot serve ${method.name}`);
          return handler(request as never, call as never) as never;
        });
      },
    } as unknown as MasterServer;
    const parts = this.#parts();
    serveNamespace(counting, parts);
    serveSessions(counting, parts);
    rpc.handle(masterApi.workerChanges, () => ({
      at: { epoch: 1, version: 1 },
      dirtyBytes: [],
      rows: this.holders.map((id) => ({
        id,
        uuid: String(id),
        host: "here",
        address: "127.0.0.1:1",
        state: "live" as const,
        tiers: [],
        silentMs: 0,
      })),
    }));
  }

  get port(): number {
    return this.#rpc.port;
  }

  async stop(): Promise<void> {
    await this.#rpc.close();
  }

  #parts(): MasterParts {
    const { machine } = this;
    const apply = (request: Request) => {
      this.requests.push(request);
      const applied = machine.apply(request);
      const { results, positions } = applied;
      this.onApplied(applied);
      return Promise.resolve({ position: positions[0]!, results: results[0]! });
    };
    const layouts = {
      layoutOf: (inode: InodeId) => Promise.resolve(this.#layoutOf(inode)),
      isLost: () => false,
      awaitsObject: () => false,
    };
    // There is no UFS here.
    const observer = {
      freshness: new Freshness(() => 0),
      cached: { stateOf: () => "loaded" },
      writeChecks: { namesToCheck: () => [], checkOpened: () => Promise.resolve() },
    };
    const services = {
      layouts,
      observer,
      dispatcher: { stalls: { totalMs: 0 } },
      writebackDelay: { flush: () => [] },
    };
    const appliedIndex = () => machine.index;
    return {
      metastore: Object.defineProperty(machine.state, "appliedIndex", { get: appliedIndex }),
      config: loadConfig({}),
      clock: new ManualClock(),
      leadership: {
        leaderTerm: {},
        clusterTimeMs: () => 0,
        status: { role: "leader" },
        whenLeading: () => Promise.resolve(),
        error: () => new Error("it leads"),
      },
      raft: { readIndex: () => Promise.resolve(0) },
      machine: { appliedIndex: 0, waitApplied: () => Promise.resolve() },
      locations: { blockFilesOf: () => [] },
      leader: () => Promise.resolve(services),
      leading: () => services,
      proposer: {
        enqueue: apply,
        submit: apply,
        propose: async (commands: readonly Command[]) => (await apply(requestOf(commands))).results,
      },
    } as unknown as MasterParts;
  }

  #layoutOf(inode: InodeId): FileLayout {
    const node = inodeOf(this.machine.state, inode);
    if (node === undefined) throw new WeirError("NotFound", `Cannot locate inode ${String(inode)}`);
    const status = statusOf(node);
    return { status, blockSizeBytes, segments: [], ufs: undefined };
  }
}
