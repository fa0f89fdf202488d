/** `weir cert`: manages the cluster's CA and certificates. */
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { Argument, type Command } from "commander";
import type { Config } from "../../../lib/config/config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import { sharedFilesPath } from "../../../security/joining/shared-files.ts";
import {
  initAuthority,
  issueFiles,
  retireAuthorities,
  rotateAuthority,
} from "../../../security/tls/authority.ts";
import { certificatesIn, isExpiring, certificateId } from "../../../security/tls/certificates.ts";
import { certsLayout, credentialsError, readTrust } from "../../../security/tls/credentials.ts";
import { type CertificateRole, certificateRoles } from "../../../security/principal.ts";
import {
  addGroup,
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
} from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { parseDuration } from "../../format/units.ts";
import { issueClientConfig } from "./client-config.ts";
import { Publisher, spreadText } from "../../host/publish.ts";
import { registerNatsConfig } from "./nats-config.ts";
import { registerRevoke } from "./revoke.ts";

interface CertOptions extends CommonOptions {
  readonly dir?: string;
}

interface IssueOptions extends CertOptions {
  readonly out: string;
  readonly name?: string;
  readonly host?: string[];
  readonly ttl?: number;
}

const dirOption = ["--dir <dir>", "Directory of the CA (default: security.certsDir)"] as const;

export function registerCert(program: Command, context: CliContext): void {
  const group = addGroup(program, "cert", "Manage the cluster's CA and certificates", [
    "init --dir ca",
    "issue worker --dir ca --name worker-1 --out worker-1",
  ]);
  const command = commandsBelow(group);
  const configWithDir = (options: CertOptions): Config => {
    const config = configOf(context, options);
    const certsDir = resolve(context.cwd, options.dir ?? config.security.certsDir);
    return { ...config, security: { ...config.security, certsDir } };
  };
  const report = (options: CertOptions, files: string[], next: string) =>
    printResult(outputOf(context, options), { files }, () => `Wrote ${files.join(", ")}\n${next}`);

  command("init", "Create a CA and the cluster secret; never overwrites either", ["init --dir ca"])
    .option(...dirOption)
    .action(async (options: CertOptions) => {
      const { clusterName, security } = configWithDir(options);
      const files = await initAuthority(security.certsDir, clusterName);
      report(options, files, "Back them up, and keep ca.key off the hosts. Next: weir cert issue");
    });

  command("issue", "Write the credentials that one process or user needs, or renew them", [
    "issue master --dir ca --name master-1 --out master-1",
    "issue nats --dir ca --name nats-1 --out nats-1",
    "issue client --name bob --out bob",
  ])
    .addArgument(
      new Argument(
        "<role>",
        'Role of the process. "client" writes a weir.yaml that is all a user needs for the CLI, a mount, Python, R and Hadoop',
      ).choices([...certificateRoles, "client"]),
    )
    .requiredOption("--out <dir>", "Directory to write to")
    .option(
      "--name <name>",
      "Name that identifies the process in logs (default: the role). For a client, the user whose new token and S3 key go into the file (default: none, for weir login)",
    )
    .option("--host <host...>", "Host names and addresses of a gateway, which its clients verify")
    .option("--ttl <duration>", "Lifetime (default: 365d; for a client, 30d)", parseDuration)
    .option(...dirOption)
    .action(async (role: CertificateRole | "client", options: IssueOptions) => {
      const config = configWithDir(options);
      const out = resolve(context.cwd, options.out);
      if (role === "client") {
        const { name: user, ttl: ttlMs } = options;
        const request = { config, trust: trustOf(config.security), directory: out, user, ttlMs };
        return issueClientConfig(context, options, request);
      }
      const { certsDir } = config.security;
      if (existsSync(sharedFilesPath(certsDir)) && !existsSync(certsLayout(certsDir).caKey)) {
        const hint = "Hint: run this on a master's host";
        throw new WeirError("NotPermitted", `Cannot issue a certificate here. ${hint}`);
      }
      const { name, host: hosts, ttl: lifetimeMs } = options;
      const request = { clusterName: config.clusterName, role, name, hosts, lifetimeMs };
      const files = await issueFiles({ caDir: config.security.certsDir, out }, request);
      const reload = role === "nats" ? ", and send SIGHUP to a running nats-server" : "";
      report(options, files, `Put them in security.certsDir on the host${reload}`);
    });

  registerNatsConfig(group, context);
  registerRevoke(group, context);

  command("ls", "List and check certificates; exit status 1 if one is unusable or expiring", ["ls"])
    .option("--dir <dir>", "Directory to list (default: security.certsDir)")
    .action((options: CertOptions) => {
      const rows = listCertificates(configWithDir(options));
      printResult(
        outputOf(context, options),
        rows,
        () =>
          table(
            ["ROLE", "NAME", "ISSUER", "ID", "EXPIRES", "STATE"],
            rows.map((row) => [row.role, row.name, row.issuer, row.id, row.expires, row.state]),
          ) + rows.map(({ error }) => (error === undefined ? "" : `${error}\n`)).join(""),
      );
      context.setExitCode(rows.every(({ state }) => state === "valid") ? 0 : 1);
    });

  command("rotate-ca", "Create a new CA, and trust it together with the old one", [
    "rotate-ca --dir ca",
    "rotate-ca --dir ca --retire",
  ])
    .option("--retire", "Finish the rotation: stop trusting the old CA")
    .option("--force", "With --retire, continue without the joined hosts that are down")
    .option(...dirOption)
    .action(async (options: CertOptions & { retire?: true; force?: true }) => {
      const { clusterName, security } = configWithDir(options);
      const publisher = await Publisher.open(security.certsDir, "Cannot rotate the CA");
      if (publisher !== undefined) {
        await (options.retire ? publisher.retireAuthority(options) : publisher.addAuthority());
        const next = options.retire
          ? "Earlier join tokens no longer work"
          : "Next: give each user a new weir.yaml (weir cert issue client), and copy ca.crt to hosts that have not joined.\nOnly then run weir cert rotate-ca --retire";
        const { ca } = certsLayout(security.certsDir);
        report(options, [ca], `${spreadText(await publisher.untilSpread())}\n${next}`);
        return;
      }
      const copy = "Next: copy ca.crt to every host and client";
      if (options.retire === true) {
        report(options, retireAuthorities(security.certsDir), copy);
        return;
      }
      const then = "Only then issue every certificate again, and run weir cert rotate-ca --retire";
      report(options, await rotateAuthority(security.certsDir, clusterName), `${copy}.\n${then}`);
    });
}

function trustOf({ certsDir, caFile = certsLayout(certsDir).ca }: Config["security"]) {
  if (existsSync(caFile)) return readTrust({ certsDir, caFile });
  throw new WeirError(
    "NotFound",
    `Cannot find "${caFile}". Hint: pass --dir, or run weir cert init`,
  );
}

function listCertificates({ clusterName, security }: Config) {
  const commonName = (name = "") => /^CN=(.*)$/m.exec(name)?.[1] ?? "-";
  const row = (role: string, pem: string, error?: string) => {
    const [certificate] = certificatesIn(pem);
    const isUsable = error === undefined && certificate !== undefined;
    return {
      role,
      name: commonName(certificate?.subject),
      issuer: commonName(certificate?.issuer),
      expires: certificate === undefined ? "-" : new Date(certificate.validTo).toISOString(),
      state: !isUsable ? "unusable" : isExpiring(certificate) ? "expiring" : "valid",
      id: certificate === undefined ? "-" : certificateId(certificate),
      error,
    };
  };
  const rows = certificatesIn(trustOf(security).ca).map((each) => row("CA", each.toString()));
  for (const role of certificateRoles) {
    const path = security.certFile ?? certsLayout(security.certsDir).certificate(role);
    if (!existsSync(path)) continue;
    const pem = readTextFile(path);
    const isOfRole = () => certificatesIn(pem)[0]?.subjectAltName?.includes(`/${role}/`) === true;
    if (security.certFile !== undefined && !isOfRole()) continue;
    rows.push(row(role, pem, credentialsError(security, clusterName, role)));
  }
  return rows;
}
