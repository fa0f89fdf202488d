/** RPC handlers for users, tokens and S3 access keys. */
import { decode } from "../../../lib/codec/schema.ts";
import { WeirError } from "../../../lib/errors.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import { isAccessKeyId } from "../../../security/principal.ts";
import { newAccessKeyId, newTokenId, s3SecretOf } from "../../auth/token-keys.ts";
import { findS3Key, requireTokenKeys, verifyToken } from "./tokens.ts";
import { accountOf } from "../../state/access/users.ts";
import { userRange } from "../../state/core/keys.ts";
import { account } from "../../state/core/model.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import { execute } from "../../runtime/leader-loop.ts";

/** Small enough that a page fits in one message, even if each user has the most tokens allowed. */
const usersPerPage = 32;
const maxTtlDays = 3650;

export function serveUsers(server: RpcServer, parts: MasterParts): void {
  const { metastore, clock } = parts;

  server.handle(masterApi.whoami, (_request, { principal }) =>
    principal.kind === "token" ? { ...principal, user: principal } : principal,
  );

  server.handle(masterApi.tokenKey, () => requireTokenKeys(parts).publicKeys(metastore));

  server.handle(masterApi.verifyToken, ({ token }, { signal }) =>
    verifyToken(parts, token, signal),
  );

  server.handle(masterApi.users, async ({ after }, call) => {
    await readBarrier(parts, "linearizable", call);
    const rows = await metastore.iterate(userRange(after), usersPerPage);
    const users = rows.map(([key, value]) => {
      const { user, tokens } = decode(account, value, key);
      return { ...user, tokens: tokens.filter(({ expiresAtMs }) => expiresAtMs > clock.wallMs()) };
    });
    return { users, more: rows.length === usersPerPage };
  });

  server.handle(masterApi.createToken, ({ name, ttlMs }, call) =>
    issue(parts, call, { name, ttlMs, id: newTokenId(name) }),
  );

  server.handle(masterApi.createS3Key, async ({ name, ttlMs }, call) => {
    const { id, token, expiresAtMs } = await issue(parts, call, {
      name,
      ttlMs,
      id: newAccessKeyId(name),
    });
    return { accessKeyId: id, secretAccessKey: s3SecretOf(token), expiresAtMs };
  });

  server.handle(masterApi.findS3Key, async ({ id }, call) => {
    await readBarrier(parts, "linearizable", call);
    return { key: await findS3Key(parts, id) };
  });
}

/** Signs a token and adds it to the user's account. */
async function issue(
  parts: MasterParts,
  call: CallContext,
  { name, ttlMs, id }: { name: string; ttlMs: number; id: string },
) {
  const { metastore, proposer, clock } = parts;
  const operation = `Cannot create ${isAccessKeyId(id) ? "an S3 key" : "a token"} for "${name}"`;
  if (ttlMs === 0 || ttlMs > maxTtlDays * 86_400_000) {
    const expected = `expected a positive lifetime of at most ${maxTtlDays} days`;
    throw new WeirError("InvalidArgument", `${operation}: ${expected}`);
  }
  await readBarrier(parts, "linearizable", call);
  const user = accountOf(metastore, name)?.user;
  if (user === undefined) {
    throw new WeirError("NotFound", `${operation}: no such user. Hint: see weir user add`);
  }
  const nowMs = Math.floor(clock.wallMs());
  const { token, stored } = await requireTokenKeys(parts).sign(user, nowMs + ttlMs, id);
  const command = { kind: "addToken", name, token: stored, nowMs } as const;
  await execute(proposer, command, operation, call.signal);
  return { id, token, expiresAtMs: stored.expiresAtMs };
}
