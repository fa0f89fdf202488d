/** `weir cert nats-config`: prints the configuration file for nats-server. */
import { resolve } from "node:path";
import { type Command, InvalidArgumentError } from "commander";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
} from "../../context.ts";
import { printResult } from "../../format/output.ts";

interface Options extends CommonOptions {
  readonly dir?: string;
  readonly serverDir?: string;
  readonly listen: string;
  readonly routes?: string[];
  readonly routeListen: string;
}

export function registerNatsConfig(group: Command, context: CliContext): void {
  commandsBelow(group)("nats-config", "Print a configuration for nats-server; it has no secrets", [
    "nats-config --dir ca --server-dir /etc/weir/certs",
    "nats-config --dir ca --routes 10.0.0.1:6222,10.0.0.2:6222,10.0.0.3:6222",
  ])
    .option("--dir <dir>", "Directory of the cluster secret (default: security.certsDir)")
    .option(
      "--server-dir <dir>",
      "Directory of nats.pem on the server (default: security.certsDir)",
    )
    .option("--listen <host:port>", "Address for clients and workers", address, "0.0.0.0:4222")
    .option(
      "--routes <host:port,...>",
      "The --route-listen address of every NATS server. Each needs a certificate from: weir cert issue nats --host HOST (without --name)",
      (text) => text.split(",").map(address),
    )
    .option("--route-listen <host:port>", "Address for the other servers", address, "0.0.0.0:6222")
    .action(async (options: Options) => {
      const { clusterName, security } = configOf(context, options);
      const { listen, routes, routeListen } = options;
      const pathOf = (directory = security.certsDir) => resolve(context.cwd, directory);
      const { natsServerConfig } = await import("../../../security/nats-logins/config.ts");
      const text = await natsServerConfig(
        { clusterName, security: { ...security, certsDir: pathOf(options.dir) } },
        {
          listen,
          certsDir: pathOf(options.serverDir),
          cluster: routes && { listen: routeListen, routes },
        },
      );
      printResult(outputOf(context, options), { text }, () => text);
    });
}

function address(text: string): string {
  if (/^([\w.-]+|\[[\da-f:.]+\]):\d{1,5}$/i.test(text)) return text;
  throw new InvalidArgumentError("Expected HOST:PORT.");
}
