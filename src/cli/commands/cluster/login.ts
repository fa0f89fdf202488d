/** `weir login` and `weir logout`: single sign-on with a device code (RFC 8628). */
import { existsSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import type { Command } from "commander";
import { connectWith } from "../../../client/monitoring/cluster-view.ts";
import { sleep } from "../../../lib/clock.ts";
import { accessIn } from "../../../lib/config/access.ts";
import type { Config } from "../../../lib/config/config.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { makePrivateDirectory, replaceFile } from "../../../lib/os/private-files.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { publicApi } from "../../../rpc/protocol/master/logins.ts";
import { Credentials, loginFileOf, tokenFileOf } from "../../../security/tls/credentials.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
} from "../../context.ts";
import { printResult, linesText } from "../../format/output.ts";

const deadlineMs = 30_000;
/** RFC 8628, section 3.5. */
const slowDownMs = 5000;

export function registerLogin(program: Command, context: CliContext): void {
  const command = commandsBelow(program);

  command("login", "Sign in with your organization's identity provider", ["login"]).action(
    async (options: CommonOptions) => {
      const config = configOf(context, options);
      const masters = mastersOf(config);
      const tokenFile = loginFileOf(config);
      makePrivateDirectory(dirname(tokenFile));
      const { token, ...user } = await signIn(masters, context);
      const previous = tokenIn(tokenFile);
      replaceFile(tokenFile, token);
      // HTTP clients also trust public CAs, so for them the CA file does not identify the cluster.
      replaceFile(`${tokenFile}.gateway`, gatewaysOf(config));
      const warn = (text: string) => context.stderr.write(`Warning: ${text}\n`);
      await revoke(masters, previous).catch(() => warn("your previous token was not revoked"));
      if (config.security.token !== undefined || tokenFileOf(config, "admin") !== tokenFile) {
        warn("commands still use your WEIR_TOKEN, security.tokenFile or admin certificate");
      }
      if (!user.isRenewable) warn("the provider sent no refresh token, so this login will expire");
      printResult(
        outputOf(context, options),
        { ...user, tokenFile },
        () => `Signed in as ${user.name}, role ${user.role}. The token is in ${tokenFile}`,
      );
    },
  );

  command("logout", "Revoke and delete the token from weir login", ["logout"]).action(
    async (options: CommonOptions) => {
      const config = configOf(context, options);
      const masters = mastersOf(config);
      const tokenFile = loginFileOf(config);
      const token = tokenIn(tokenFile);
      await revoke(masters, token);
      for (const file of [tokenFile, `${tokenFile}.gateway`]) rmSync(file, { force: true });
      printResult(outputOf(context, options), { wasSignedIn: token !== undefined }, () =>
        token === undefined ? "You were not signed in" : "Signed out",
      );
    },
  );
}

/** Returns the URLs that the Python, R and Hadoop clients take from the same configuration. */
function gatewaysOf({ gateway, security: { caFile: path } }: Config): string {
  const access = path ? accessIn({ path, text: readTextFile(path) }) : undefined;
  return access?.endpoints.join() ?? gateway.publicUrl ?? "";
}

function mastersOf(config: Config): MasterConnection {
  if (config.security.insecure) {
    throw new WeirError("NotSupported", "Cannot sign in or out: the cluster runs without security");
  }
  return connectWith(config, new Credentials(config, "anonymous"));
}

async function signIn(masters: MasterConnection, { stderr }: CliContext) {
  const begun = await masters.callPublic(publicApi.beginDeviceLogin, {}, deadlineMs);
  stderr.write(
    linesText([`Open ${begun.url}`, `in any browser, and confirm the code ${begun.userCode}`]),
  );
  let { intervalMs } = begun;
  for (const endMs = performance.now() + begun.lifetimeMs; performance.now() < endMs;) {
    await sleep(intervalMs);
    try {
      const polled = await masters.callPublic(publicApi.finishDeviceLogin, begun, deadlineMs);
      if (polled.signedIn !== undefined) return polled.signedIn;
      if (polled.isTooFast) intervalMs += slowDownMs;
    } catch (error) {
      if (!hasCode(error, "Unavailable", "DeadlineExceeded", "Busy")) throw error;
      stderr.write(linesText([`${error.message}; trying again`]));
    }
  }
  const reason = "the code has expired. Hint: run weir login again";
  throw new WeirError("Unauthenticated", `Cannot sign in: ${reason}`);
}

function tokenIn(file: string): string | undefined {
  return existsSync(file) ? readTextFile(file).trim() : undefined;
}

async function revoke(masters: MasterConnection, token: string | undefined): Promise<void> {
  if (token !== undefined) await masters.callPublic(publicApi.logout, { token }, deadlineMs);
}
