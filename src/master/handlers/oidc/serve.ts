/** RPC handlers for single sign-on. */
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { publicApi } from "../../../rpc/protocol/master/logins.ts";
import type { Login } from "../../../rpc/protocol/users.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import type { PublicCall } from "../../../rpc/tcp/calls.ts";
import type { AuditLog } from "../../../security/audit-log.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import { LoginAdmission } from "./admission.ts";
import type { Logins } from "./logins.ts";
import type { Grant } from "./provider.ts";

export function serveLogins(
  server: RpcServer,
  parts: MasterParts,
  logins: Logins,
  audit: AuditLog,
): void {
  const { provider } = logins;
  const admission = new LoginAdmission(parts.clock);

  /** A code works only once, so only the leader, which can store the result, may redeem it. */
  async function asLeader<T>({ signal, peer }: PublicCall, step: () => Promise<T>): Promise<T> {
    await parts.leader(signal);
    return admission.run(peer, step);
  }

  async function signIn(grant: Grant, flow: Login["flow"], { peer }: PublicCall) {
    const { token, id, user, subject, isRenewable, isNewUser } = await logins.add(grant, flow);
    const target = { user, subject, id };
    parts.logger.info({ ...target, peer }, "signed in");
    // Recording every login would let any user displace the older records of admin.log.
    if (isNewUser || user.role === "admin") {
      audit.record("admin", {
        peer,
        operation: "login",
        result: "ok",
        details: () => ({ target }),
      });
    }
    return { token, name: user.name, role: user.role, isRenewable };
  }

  server.handlePublic(publicApi.loginOptions, () => ({
    hasSingleSignOn: parts.config.security.oidc.issuer !== undefined,
  }));

  server.handlePublic(publicApi.beginBrowserLogin, ({ redirectUri }, call) =>
    asLeader(call, () => provider.beginBrowser(redirectUri)),
  );

  server.handlePublic(publicApi.finishBrowserLogin, ({ url, checks }, call) =>
    asLeader(call, async () => signIn(await provider.finishBrowser(url, checks), "browser", call)),
  );

  server.handlePublic(publicApi.beginDeviceLogin, (_request, call) =>
    asLeader(call, () => provider.beginDevice()),
  );

  server.handlePublic(publicApi.finishDeviceLogin, ({ deviceCode }, call) =>
    asLeader(call, async () => {
      const grant = await provider.pollDevice(deviceCode);
      const signedIn = typeof grant === "string" ? undefined : await signIn(grant, "device", call);
      return { signedIn, isTooFast: grant === "slow_down" };
    }),
  );

  server.handlePublic(publicApi.logout, async ({ token }, call) => {
    await parts.leader(call.signal);
    await readBarrier(parts, "linearizable", call);
    await logins.end(token);
    return {};
  });

  server.handle(masterApi.renewToken, async ({ token }, { signal }) => {
    await parts.leader(signal);
    await logins.renew(token);
    return {};
  });
}
