/** `weir cert revoke`, `revoked` and `rotate-secret`: end credentials in a running cluster. */
import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import type { Command } from "commander";
import {
  retireOldSecrets,
  revokeCertificate,
  revokedCertificates,
} from "../../../client/procedures/credentials.ts";
import { readClusterSecrets } from "../../../lib/config/cluster-secret.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { certificateIdPattern } from "../../../security/revocations.ts";
import { addSecret, archiveSecrets, dropOldSecrets } from "../../../security/secret-file.ts";
import { certificateId } from "../../../security/tls/certificates.ts";
import { secretFingerprint, secretPaths } from "../../../security/tls/credentials.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
  withClient,
} from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { Publisher, spreadText } from "../../host/publish.ts";

interface Options extends CommonOptions {
  readonly dir?: string;
  readonly reason?: string;
  readonly force?: true;
  readonly retire?: true;
}

export function registerRevoke(group: Command, context: CliContext): void {
  const command = commandsBelow(group);

  command(
    "revoke <certificate>",
    "Revoke a certificate, given as file or id, and end its connections",
    [
      "revoke hosts/10.0.0.11/mount.pem",
      'revoke 5f0c1e9a7b425f0c1e9a7b425f0c1e9a --reason "stolen laptop"',
    ],
  )
    .option("--reason <text>", "A note for weir cert revoked")
    .option("--force", "Revoke it even if running processes use it")
    .action((given: string, options: Options) => {
      const { id, isServer } = certificateIdPattern.test(given)
        ? { id: given, isServer: undefined }
        : readCertificate(resolve(context.cwd, given));
      return withClient(context, options, async (client, output) => {
        const { unreachable, wasUsedByServer } = await revokeCertificate(client, id, options);
        const warnings = secretWarnings(wasUsedByServer || isServer);
        printResult(output, { id, unreachable, warnings }, () =>
          [
            `Revoked certificate ${id}`,
            ...unreachable.map(
              (each) => `${each} does not respond. Give it the file "revoked" before it rejoins`,
            ),
            ...warnings.map((each) => `Warning: ${each}`),
          ].join("\n"),
        );
      });
    });

  command("revoked", "List the revoked certificates", ["revoked"]).action((options: Options) =>
    withClient(context, options, async (client, output) => {
      const all = await revokedCertificates(client);
      const rows = all.map(({ id, atMs, reason }) => [id, new Date(atMs).toISOString(), reason]);
      printResult(output, all, () => table(["ID", "REVOKED", "REASON"], rows));
    }),
  );

  command("rotate-secret", "Replace the cluster secret while the cluster runs", [
    "rotate-secret --dir ca",
    "rotate-secret --dir ca --retire",
  ])
    .option("--retire", "Finish the rotation: use the new secret, and stop accepting the old one")
    .option("--force", "With --retire, continue without the servers that are down")
    .option("--dir <dir>", "Directory of the cluster secret (default: security.certsDir)")
    .action(async (options: Options) => {
      const { security } = configOf(context, options);
      const { dir, force } = options;
      const paths = secretPaths(
        dir === undefined
          ? security
          : { ...security, certsDir: resolve(context.cwd, dir), secretFile: undefined },
      );
      const { path } = paths;
      const publisher = await Publisher.open(dirname(path), "Cannot rotate the cluster secret");
      if (publisher !== undefined)
        return rotateOnJoinedHosts(context, options, { publisher, path });
      const hasFile = existsSync(path);
      // Only retiring works without the file, as in a pod that has just an admin's certificate.
      if (!hasFile && (dir !== undefined || options.retire !== true)) {
        throw new WeirError(
          "NotFound",
          `Cannot find "${path}". Hint: pass the CA's directory as --dir`,
        );
      }
      const keep = `Back up "${paths.retired}": earlier backups need the old secret in it`;
      const copy = `Next: copy "${path}" to the masters and workers that read another file, and update shared NATS servers`;
      if (options.retire !== true) {
        const done = addSecret(paths) ? "Added a new secret" : "The file already has a new secret";
        const text = `${done}\n${keep}\n${copy}.\nThen run weir cert rotate-secret --retire`;
        printResult(outputOf(context, options), { files: [path, paths.retired] }, () => text);
        return;
      }
      const secrets = hasFile ? readClusterSecrets(path) : [];
      const expected = secrets.map(secretFingerprint).at(-1);
      archiveSecrets(paths, secrets.slice(0, -1));
      await withClient(context, options, async (client, output) => {
        const result = await retireOldSecrets(client, { expected, force });
        const lines = [
          result.wasRotated ? "Retired the old secret" : "The cluster has no old secret",
        ];
        if (secrets.length > 1) {
          lines.push(keep);
          try {
            dropOldSecrets(path, secrets);
            lines.push(copy);
          } catch (error) {
            const { message } = toWeirError(error, `Cannot remove the old secret from "${path}"`);
            result.warnings.push(`${message}. Hint: keep only the last line in the file's source`);
          }
        }
        lines.push(...result.warnings.map((each) => `Warning: ${each}`));
        printResult(output, result, () => lines.join("\n"));
      });
    });
}

/** Like the steps for copied files, but the hosts' agents do the copying. */
async function rotateOnJoinedHosts(
  context: CliContext,
  options: Options,
  { publisher, path }: { readonly publisher: Publisher; readonly path: string },
): Promise<void> {
  if (options.retire !== true) {
    publisher.addSecret();
    const behind = await publisher.untilSpread();
    const next =
      "Next: update shared NATS servers, if any. Then run weir cert rotate-secret --retire";
    const text = `Added a new secret\n${spreadText(behind)}\n${next}`;
    printResult(outputOf(context, options), { files: [path], behind }, () => text);
    return;
  }
  await publisher.requireSpread(options);
  const expected = readClusterSecrets(path).map(secretFingerprint).at(-1);
  await withClient(context, options, async (client, output) => {
    const result = await retireOldSecrets(client, { expected, force: options.force });
    publisher.dropOldSecrets();
    const lines = [
      result.wasRotated ? "Retired the old secret" : "The cluster has no old secret",
      spreadText(await publisher.untilSpread()),
      ...result.warnings.map((each) => `Warning: ${each}`),
    ];
    printResult(output, result, () => lines.join("\n"));
  });
}

/** Explains the access that a revocation leaves. `isServer` is undefined if the role is unknown. */
function secretWarnings(isServer: boolean | undefined): string[] {
  if (isServer === false) return [];
  const holder = isServer ? "Its holder" : "If it belongs to a master or worker, its holder";
  return [
    `${holder} has the cluster secret, and can read and change data through NATS until that is rotated. ` +
      "Next: run weir cert rotate-secret",
  ];
}

function readCertificate(path: string): { id: string; isServer: boolean } {
  const operation = `Cannot revoke "${path}"`;
  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(readFileSync(path));
  } catch (cause) {
    const hint = 'Hint: the file "issued" in the directory of the CA lists the ids';
    throw new WeirError(
      "InvalidArgument",
      `${operation}: expected a certificate file or an id. ${hint}`,
      { cause },
    );
  }
  const role = /weir:\/\/[^/]+\/(\w+)/.exec(certificate.subjectAltName ?? "")?.[1];
  if (role !== undefined)
    return { id: certificateId(certificate), isServer: role === "master" || role === "worker" };
  throw new WeirError(
    "InvalidArgument",
    `${operation}: it has no role. Hint: replace a CA with weir cert rotate-ca`,
  );
}
