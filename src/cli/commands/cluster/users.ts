/**
 * `weir user`, `weir token` and `weir whoami`: manage users and their access tokens, and show the
 * caller's identity.
 */
import { type Command, Option } from "commander";
import { defaultS3KeyTtlMs, defaultTokenTtlMs } from "../../../client/admin/users.ts";
import { volumeSecretData } from "../../../lib/config/volume-secret.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import { isAccessKeyId, type UserRole, userRoles } from "../../../security/principal.ts";
import {
  addGroup,
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  withClient,
} from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { parseDuration } from "../../format/units.ts";
import { spanText } from "../../../lib/units.ts";
import { localUsers, parseCaller } from "../../users.ts";
import { createS3Key } from "./s3-key.ts";
import { printTable } from "../../format/listing.ts";

interface CreateOptions extends CommonOptions {
  readonly ttl?: number;
  readonly volumeSecret?: string;
  readonly s3?: true;
}

export function registerUsers(program: Command, context: CliContext): void {
  registerUser(program, context);
  registerToken(program, context);
  commandsBelow(program)("whoami", "Show the name and role of your credential", ["whoami"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const { kind, user, ...identity } = await client.users.whoami();
        const { clusterName } = configOf(context, options);
        const cluster = { insecure: kind === "insecure", clusterName, hasQuorum: true };
        printResult(output, { ...identity, ...user, ...cluster }, ({ name, role, expiresAtMs }) => {
          if (expiresAtMs === undefined) return `${name}: the cluster runs without security`;
          const ids = user === undefined ? "" : `, ids ${idsText(user)}`;
          return `${name}: role ${role}${ids}, ${kind} valid until ${timeText(expiresAtMs)}`;
        });
      }),
  );
}

function registerUser(program: Command, context: CliContext): void {
  const group = addGroup(program, "user", "Manage users", ["add ann", "ls"]);
  const command = commandsBelow(group);

  command("add <name>", "Add a user, who can then be given tokens", [
    "add ann",
    "add reports --ids 1200:1200,50 --role read-only",
  ])
    .option("--ids <ids>", "UID:GID[,GID…] (default: those of the local account with this name)")
    .addOption(new Option("--role <role>", "The user's role").choices(userRoles).default("user"))
    .action((name: string, options: CommonOptions & { ids?: string; role: UserRole }) =>
      withClient(context, options, async (client, output) => {
        const local = await localUsers();
        // A notifier uses no files, so it needs no account.
        const ids = options.ids ?? (options.role === "notifier" ? "65534:65534" : undefined);
        if (ids === undefined && !local.uidOfName.has(name)) {
          const reason = "this machine has no such account. Hint: pass --ids UID:GID";
          throw new WeirError("InvalidArgument", `Cannot add user "${name}": ${reason}`);
        }
        const user = { name, role: options.role, ...parseCaller(ids ?? name, local) };
        await client.users.add(user);
        const next =
          user.role === "notifier"
            ? `token create ${name}`
            : `cert issue client --name ${name} --out ${name}`;
        printResult(output, user, () => `Added user ${name}. Next: weir ${next}`);
      }),
    );

  command("ls", "List users", ["ls"]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      await printTable(output, client.users.all(), {
        headings: ["USER", "ROLE", "UID:GIDS", "TOKENS"],
        rows: (user) => [[user.name, user.role, idsText(user), user.tokens.length]],
      });
    }),
  );

  command("rm <name>", "Remove a user and revoke the user's tokens and keys; files remain", [
    "rm ann",
  ]).action((name: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      await client.users.remove(name);
      printResult(output, { name }, () => `Removed user ${name}`);
    }),
  );
}

function registerToken(program: Command, context: CliContext): void {
  const command = commandsBelow(
    addGroup(program, "token", "Create, list and revoke users' tokens and S3 keys", [
      "create ann",
      "ls",
    ]),
  );

  command(
    "create [user]",
    "Print a new token, for WEIR_TOKEN or security.tokenFile, or an S3 key",
    [
      "create ann",
      "create ann --ttl 12h",
      "create ann --volume-secret ann-weir",
      "create ann --s3",
    ],
  )
    .option(
      "--ttl <duration>",
      `Lifetime (default: ${spanText(defaultTokenTtlMs)}; with --s3, ${spanText(defaultS3KeyTtlMs)})`,
      parseDuration,
    )
    .option("--volume-secret <name>", "Print a Kubernetes Secret for the CSI driver instead")
    .addOption(
      new Option("--s3", "Print an S3 access key as shell variables instead").conflicts(
        "volumeSecret",
      ),
    )
    .addHelpText(
      "after",
      `
Without a user, an S3 key belongs to the admin "weir-owner". To use it in this shell, run
eval "$(weir token create --s3)".`,
    )
    .action((name: string | undefined, options: CreateOptions, create: Command) =>
      withClient(context, options, async (client, output) => {
        if (options.s3 === true) return createS3Key({ client, context, output }, name, options);
        if (name === undefined) return create.error("missing required argument 'user'");
        const ca = client.masters.credentials?.tls().options.ca;
        if (options.volumeSecret !== undefined && ca === undefined) {
          const reason = "the CSI driver does not mount clusters that run with --insecure";
          throw new WeirError("NotSupported", `Cannot create a volume's Secret: ${reason}`);
        }
        const created = await client.users.createToken(name, { ttlMs: options.ttl });
        const { token } = created;
        if (options.volumeSecret === undefined) {
          printResult(output, created, () => token);
          return;
        }
        const stringData = volumeSecretData({ config: configOf(context, options), token, ca: ca! });
        const metadata = { name: options.volumeSecret };
        const secret = { apiVersion: "v1", kind: "Secret", metadata, stringData };
        printResult(output, secret, () => JSON.stringify(secret, undefined, 2));
      }),
    );

  command("ls", "List the ids of valid tokens and S3 keys", ["ls"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const all = async function* () {
          for await (const { name, tokens } of client.users.all()) {
            for (const token of tokens)
              yield { user: name, kind: isAccessKeyId(token.id) ? "s3-key" : "token", ...token };
          }
        };
        await printTable(output, all(), {
          headings: ["ID", "USER", "EXPIRES", "KIND"],
          rows: ({ id, user, expiresAtMs, kind }) => [[id, user, timeText(expiresAtMs), kind]],
        });
      }),
  );

  command("revoke <id>", "Revoke a token or S3 key, and end its connections", [
    "revoke ann-5f0c1e9a7b42",
  ]).action((id: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      await client.users.revokeToken(id);
      printResult(output, { id }, () => `Revoked token ${id}`);
    }),
  );
}

function idsText({ uid, gid, groups }: Caller): string {
  return `${uid}:${[gid, ...groups].join(",")}`;
}

function timeText(timeMs: number): string {
  return new Date(timeMs).toISOString().replace(".000", "");
}
