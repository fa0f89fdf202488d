/** `weir master`, `worker` and `gateway`: run a single server process in the foreground. */
import type { Command } from "commander";
import { type CliContext, configOption, insecureOption } from "../../context.ts";
import { findConfig } from "../../../lib/config/find-config.ts";

interface ServerOptions {
  readonly config?: string;
  readonly insecure?: true;
}

type GatewayOptions = ServerOptions & { host?: string; port?: string; s3Port?: string };

export function registerServers(program: Command, context: CliContext): void {
  const part = (name: "master" | "worker" | "gateway", description: string) =>
    program
      .command(name)
      .description(description)
      .option(...configOption)
      .option(...insecureOption)
      .option("--json", "Has no effect: the log is always JSON lines");
  const argsOf = (options: ServerOptions) => [
    ...["--config", findConfig(context, options.config)],
    ...(options.insecure === true ? ["--insecure"] : []),
  ];

  part("master", "Run one master in the foreground, until SIGTERM")
    .requiredOption("-n, --name <name>", "Name of this master in the configuration")
    .addHelpText("after", "\nExamples:\n  $ weir master --config weir.yaml --name master-1")
    .action((options: ServerOptions & { name: string }) =>
      context.runPart("master", [...argsOf(options), "--name", options.name]),
    );
  part("worker", "Run one worker in the foreground, until SIGTERM")
    .addHelpText("after", "\nExamples:\n  $ weir worker --config weir.yaml")
    .action((options: ServerOptions) => context.runPart("worker", argsOf(options)));
  part("gateway", "Serve the REST API, S3 API and dashboard in the foreground, until SIGTERM")
    .option("--host <address>", "Address to listen on (default: gateway.host)")
    .option("--port <port>", "Port to listen on (default: gateway.port)")
    .option("--s3-port <port>", "Port of the S3 API (default: gateway.s3Port)")
    .addHelpText("after", "\nExamples:\n  $ weir gateway --config weir.yaml --host 0.0.0.0")
    .action(({ host, port, s3Port, ...options }: GatewayOptions) =>
      context.runPart("gateway", [
        ...argsOf(options),
        ...(host === undefined ? [] : [`--host=${host}`]),
        ...(port === undefined ? [] : [`--port=${port}`]),
        ...(s3Port === undefined ? [] : [`--s3-port=${s3Port}`]),
      ]),
    );
  program
    .command("kubernetes")
    .description("Run a Kubernetes component; the Helm chart starts these")
    .argument("<component>", "One of credentials, init, zone, csi and operator")
    .argument("[options...]", "Options of the component")
    .option("--json", "Has no effect: the log is always JSON lines")
    .passThroughOptions()
    .addHelpText("after", "\nExamples:\n  $ weir kubernetes operator")
    .action((component: string, options: string[]) =>
      context.runPart("kubernetes", [component, ...options]),
    );
}
