/** Tests how the leader turns client requests into log entries. */
import assert from "node:assert/strict";
import { type Position, rootInodeId } from "../../../src/lib/ids.ts";
import type { MasterParts, MasterServer } from "../../../src/master/handlers/context.ts";
import { serveSessions } from "../../../src/master/handlers/sessions.ts";
import type { CommandResult } from "../../../src/rpc/protocol/command-result.ts";
import type { Command, Request } from "../../../src/rpc/protocol/commands.ts";
import { requestOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { insecurePrincipal } from "../../../src/security/principal.ts";

interface Answered {
  readonly position: Position;
  readonly results: readonly CommandResult[];
}

describe("a mount with an unreadable UFS", () => {
  let fixture: LeaderFixture;
  let written: Command["kind"][];

  beforeEach(() => {
    fixture = new LeaderFixture();
    written = [];
  });
  afterEach(() => fixture.end());

  /** Returns the leader's response to a mount command. */
  async function tryMount(): Promise<CommandResult> {
    const { machine, dispatcher } = fixture;
    const apply = (request: Request): Answered => {
      written.push(...request.commands.map(({ kind }) => kind));
      const { results, positions } = machine.apply(request);
      return { position: positions[0]!, results: results[0]! };
    };
    const parts = {
      metastore: machine.state,
      leadership: { leaderTerm: fixture.leaderTerm, whenLeading: () => Promise.resolve() },
      proposer: {
        submit: (request: Request) => Promise.resolve(apply(request)),
        propose: (commands: readonly Command[]) =>
          Promise.resolve(apply(requestOf(commands)).results),
      },
      config: { security: { audit: {} }, master: { syncIntervalMs: -1 } },
      leader: () =>
        Promise.resolve({
          dispatcher,
          observer: {
            loadAttributes: async () => undefined,
            writeChecks: { namesToCheck: () => [] },
          },
        }),
      leading: () => undefined,
    } as unknown as MasterParts;
    const handlers = new Map<string, (request: Request, call: unknown) => Promise<Answered>>();
    const server = {
      handle: ({ name }: { name: string }, handler: () => Promise<Answered>) =>
        handlers.set(name, handler),
    } as unknown as MasterServer;
    serveSessions(server, parts);
    const session = machine.openSession();
    const { signal } = new AbortController();
    const asked = { parent: rootInodeId, name: "m", uri: "file:///data", readOnly: false };
    const mount = { kind: "mount" as const, ...asked, options: {} };
    const answered = await handlers.get("mutate")!(requestOf([mount], { session, sequence: 1 }), {
      signal,
      principal: insecurePrincipal,
      charge: () => undefined,
    });
    assert(!machine.exists("/m"));
    return answered.results[0]!;
  }

  it("is refused in the log", async () => {
    const result = await tryMount();
    assert(!result.ok && result.code === "Unavailable");
    assert.match(result.detail, /no worker is registered/);
    assert.deepEqual(written, ["refuseCommand"]);
  });
});
