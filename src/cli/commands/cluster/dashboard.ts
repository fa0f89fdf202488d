/** `weir dashboard`: prints a link that signs the caller in to the dashboard. */
import { dirname } from "node:path";
import type { Command } from "commander";
import { connectMasters, viewCluster } from "../../../client/monitoring/cluster-view.ts";
import type { Config } from "../../../lib/config/config.ts";
import { findConfig } from "../../../lib/config/find-config.ts";
import { WeirError } from "../../../lib/errors.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
} from "../../context.ts";
import { addressesOf } from "../../endpoints.ts";
import { printResult } from "../../format/output.ts";
import { createOwnerToken, linkTtlMs, savedOwnerToken, signInLink } from "../../start/sign-in.ts";
import { parseDuration } from "../../format/units.ts";
import { lockHolder } from "../../../lib/os/pid-lock.ts";
import { layoutOf } from "../../../lib/config/local-layout.ts";

interface DashboardOptions extends CommonOptions {
  readonly ttl?: number;
}

const maxLinks = 10;

export function registerDashboard(program: Command, context: CliContext): void {
  commandsBelow(program)("dashboard", "Print a link that signs you in to the dashboard", [
    "dashboard",
    "dashboard --ttl 1h",
  ])
    .option("--ttl <duration>", "Lifetime of the link (default: 7d)", parseDuration)
    .addHelpText(
      "after",
      `
Keep the link secret: it contains your token. If you use an admin certificate, it contains a new
token for the admin user "weir-owner", and only the latest ${maxLinks} such links stay valid.`,
    )
    .action(async (options: DashboardOptions) => {
      const config = configOf(context, options);
      const masters = connectMasters(config);
      const { endpoints } = await addressesOf(masters, config).finally(() => masters.close());
      const url = endpoints.http;
      if (url === undefined) {
        throw new WeirError(
          "Unavailable",
          "Cannot find a gateway. Hint: run weir gateway, or set gateway.publicUrl",
        );
      }
      const own = masters.credentials?.token();
      if (own !== undefined && options.ttl !== undefined) {
        throw new WeirError(
          "InvalidArgument",
          "Cannot use --ttl: the link contains your own token, whose lifetime cannot be changed",
        );
      }
      const token = config.security.insecure
        ? undefined
        : (own ?? (await ownerToken(context, config, options)));
      printResult(
        outputOf(context, options),
        { url, token, link: signInLink(url, token) },
        ({ link }) => link,
      );
    });
}

async function ownerToken(
  context: CliContext,
  config: Config,
  options: DashboardOptions,
): Promise<string> {
  const path = findConfig(context, options.config);
  const home = dirname(config.fuse.mountPoint);
  const layouts = [layoutOf(home), layoutOf(home, { ephemeral: true })];
  const layout = layouts.find((each) => each.config === path);
  if (layout !== undefined && (await viewCluster(config)).leader === undefined) {
    if (lockHolder(layout.lock) === undefined) {
      throw new WeirError(
        "Unavailable",
        "Cannot sign in: the cluster is stopped. Hint: weir start",
      );
    }
    const saved = options.ttl === undefined ? savedOwnerToken(layout) : undefined;
    if (saved !== undefined) {
      context.stderr.write("The cluster has no leader, so this is the previous link.\n");
      return saved;
    }
  }
  const ttlMs = options.ttl ?? linkTtlMs;
  return createOwnerToken(context, config, { keep: maxLinks - 1, ttlMs, layout });
}
