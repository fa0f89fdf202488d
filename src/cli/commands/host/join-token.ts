/** `weir join-token`: manages the tokens with which hosts join. */
import type { Command } from "commander";
import { durationText } from "../../../lib/units.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { HostRole } from "../../../security/joining/join-token.ts";
import { addGroup, type CliContext, type CommonOptions, commandsBelow } from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { parseDuration } from "../../format/units.ts";
import { endpointsText } from "../../host/discovery.ts";
import { parseRoles } from "../../host/options.ts";
import { withLeader } from "../cluster/leader.ts";

const limits = { deadlineMs: 30_000, idempotent: true };
const hourMs = 3_600_000;

/** Creates a token, and returns it with the command that uses it. */
export async function createJoinToken(
  masters: MasterConnection,
  roles: readonly HostRole[],
  // A token that yields the signing key should not lie around for long.
  ttlMs = (roles.includes("master") || roles.includes("admin") ? 2 : 24) * hourMs,
) {
  const created = await masters.call(masterApi.createJoinToken, { roles, ttlMs }, limits);
  const { id, token, expiresAtMs } = created;
  const address = endpointsText(
    created.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
  );
  const command = `weir join ${address} --token ${token} --roles ${roles.join()}`;
  return { id, token, roles, expiresAtMs, lifetime: durationText(ttlMs), address, command };
}

export function registerJoinToken(program: Command, context: CliContext): void {
  const group = addGroup(program, "join-token", "Manage the tokens with which hosts join", [
    "create --roles worker,mount",
  ]);
  const command = commandsBelow(group);

  command("create", "Create a token, and print the command that joins with it", [
    "create --roles worker,mount",
    "create --roles master --ttl 10min",
  ])
    .requiredOption(
      "--roles <roles>",
      "Some of master, worker, gateway, mount and admin; master allows all",
      parseRoles,
    )
    .option("--ttl <duration>", "Lifetime (default: 24h; 2h with master or admin)", parseDuration)
    .action((options: CommonOptions & { roles: HostRole[]; ttl?: number }) =>
      withLeader(context, options, async (masters, output) => {
        const created = await createJoinToken(masters, options.roles, options.ttl);
        printResult(output, created, () => created.command);
      }),
    );

  command("ls", "List the tokens, without their secrets", ["ls"]).action((options: CommonOptions) =>
    withLeader(context, options, async (masters, output) => {
      const { tokens } = await masters.call(masterApi.joinTokens, {}, limits);
      const rows = tokens.map(({ id, roles, expiresAtMs, isRevoked }) => {
        const state = isRevoked ? "revoked" : expiresAtMs > Date.now() ? "valid" : "expired";
        return { id, roles, expires: new Date(expiresAtMs).toISOString(), state };
      });
      printResult(output, rows, () =>
        table(
          ["ID", "ROLES", "EXPIRES", "STATE"],
          rows.map(({ id, roles, expires, state }) => [id, roles.join(), expires, state]),
        ),
      );
    }),
  );

  command("revoke <id>", "End a token; the hosts that have joined with it stay", [
    "revoke 5f0c1e9a",
  ]).action((given: string, options: CommonOptions) =>
    withLeader(context, options, async (masters, output) => {
      // Accept a whole token too, but keep its secret out of the output and the audit log.
      const id = given.startsWith("weir1.") ? given.split(".")[1]! : given;
      await masters.call(masterApi.revokeJoinToken, { id }, limits);
      printResult(output, { id }, () => `Revoked join token ${id}`);
    }),
  );
}
