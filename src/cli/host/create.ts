/** Prepares the first host of a cluster: the CA, the secret, the settings and its certificates. */
import { createPublicKey, hash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { chownSync, mkdirSync } from "node:fs";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { stringify } from "yaml";
import { sleep } from "../../lib/clock.ts";
import { isLoopback } from "../../metrics/scrape-access.ts";
import { fileUri } from "../../lib/config/local-layout.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { issuerIdOf, readSharedFiles } from "../../security/joining/shared-files.ts";
import { certifyKey, createAuthority } from "../../security/tls/authority.ts";
import { ufsOptions } from "../commands/mounts/ufs-options.ts";
import type { CliContext } from "../context.ts";
import { requireRoot } from "../start/preflight.ts";
import type { HostFiles } from "./files.ts";
import { type HostRecord, readRecord } from "./layout.ts";
import {
  defaultAddress,
  gatewayNames,
  type HostOptions,
  localSettingsOf,
  planHost,
  requireNoMasterData,
  requireOwnAddress,
  requireUnused,
  saveHost,
} from "./options.ts";
import { generateConfig, merged, parseSharedSettings, readSettingsFile } from "./settings.ts";
import { ensureServiceUser } from "./systemd.ts";

export interface CreateOptions extends HostOptions {
  readonly root: string;
  readonly rootOption?: Readonly<Record<string, string>>;
  readonly clusterName: string;
  readonly settings?: string;
  readonly force?: true;
}

/** Masters, workers and agents all try a lost master again within this time. */
const listenMs = 2500;

/** Writes the first host's files. Once its cluster exists, only this host's own options change. */
export async function prepareFirstHost(
  context: CliContext,
  files: HostFiles,
  options: CreateOptions,
): Promise<void> {
  const { layout } = files;
  const { cwd } = context;
  const before = readRecord(layout);
  if (before === undefined) requireUnused(layout);
  const { clusterName } = options;
  const rootUri = options.root.includes("://") ? options.root : fileUri(resolve(cwd, options.root));
  const given =
    options.settings === undefined ? {} : readSettingsFile(resolve(cwd, options.settings));
  const wanted = stringify(merged(given, { master: { rootUri } }));
  const createdWith = hash("sha256", `${clusterName}\n${wanted}`);
  const exists = before?.clusterId !== undefined;
  if (exists && before.createdWith !== createdWith) {
    throw new WeirError(
      "AlreadyExists",
      `Cannot create a cluster: this host already belongs to "${before.clusterName}", which was created with ` +
        "other arguments. Hint: run weir host start, change settings with weir cluster configure, or choose another --dir",
    );
  }
  const roles = ["master" as const, ...(options.roles ?? [])];
  const planned = await planHost({ layout, cwd }, { ...options, roles }, before);
  const record: HostRecord = {
    ...planned,
    clusterName,
    createdWith,
    address: planned.address || (await defaultAddress()),
    rootOptions: exists ? undefined : ufsOptions(context, options.rootOption ?? {}, undefined),
  };
  const settings = exists ? files.shared.settings : wanted;
  const local = localSettingsOf(layout, options);
  const { config } = generateConfig(layout, { record, settings, local, masters: [] });
  await requireOwnAddress(record.address);
  if (before === undefined) {
    requireNoMasterData(config.master.dataDir);
    await requireFreePorts(record, { listens: !options.force && record.freePorts === undefined });
  }
  if (!exists) {
    if (capabilitiesOf({ uri: rootUri }).isHostDirectory)
      makeRootDirectory(fileURLToPath(rootUri), record);
    await requireRoot(config.master, { isNew: true, hint: "--root and --root-option" });
  }
  saveHost(layout, record, local);
  if (!exists) {
    const known = readSharedFiles(layout.certs);
    const { certificate, signer } = await createAuthority(clusterName);
    const secret = `${randomBytes(32).toString("hex")}\n`;
    const created = { ca: certificate, issuerId: issuerIdOf(signer), signer, secret };
    // An interrupted run may have initialized the master with the earlier secret.
    files.saveShared({ ...created, ...known, settings, revision: Date.now() });
  }
  const lifetimeMs = config.security.hostCertificateLifetimeMs;
  const names = gatewayNames(record.aliases, merged(parseSharedSettings(settings), local));
  for (const role of record.roles) {
    const scraped = isLoopback(config.metrics.host) ? [] : [record.address];
    const hosts = role === "gateway" ? [...new Set([record.address, ...names])] : scraped;
    const request = { clusterName, role, name: record.name, hosts, lifetimeMs, isRenewable: true };
    const publicKey = createPublicKey(await files.keyOf(role));
    await files.saveCertificate(role, await certifyKey(files.shared.signer!, publicKey, request));
  }
}

function makeRootDirectory(path: string, { usesSystemd }: HostRecord): void {
  try {
    if (mkdirSync(path, { recursive: true }) === undefined || !usesSystemd) return;
  } catch (error) {
    throw toWeirError(error, `Cannot create the root directory "${path}"`);
  }
  const { uid, gid } = ensureServiceUser();
  chownSync(path, uid, gid);
}

/**
 * Checks the master's ports, and with `listens` that no cluster expects a master there. A host whose
 * disks were all wiped has no record of its cluster, but the cluster's other hosts keep calling it.
 */
async function requireFreePorts(
  { address, rpcPort, raftPort }: HostRecord,
  { listens }: { readonly listens: boolean },
): Promise<void> {
  const callers = new Set<string | undefined>();
  const servers = [rpcPort, raftPort].map((port) =>
    createServer((socket) => {
      // Only a TLS handshake counts. The port checks of a load balancer send nothing.
      socket.once("data", ([first]) => {
        if (first === 0x16) callers.add(socket.remoteAddress);
        socket.destroy();
      });
      socket.on("error", () => undefined).setTimeout(listenMs, () => socket.destroy());
    }).listen(port, address),
  );
  try {
    await Promise.all(servers.map((each) => once(each, "listening"))).catch((cause: unknown) => {
      const { message } = toWeirError(cause, `Cannot listen on ${address}`);
      const hint = `Hint: free the ports ${rpcPort} and ${raftPort}, or use --ports auto`;
      throw new WeirError("Unavailable", `${message}. ${hint}`, { cause });
    });
    if (listens) await sleep(listenMs);
  } finally {
    for (const each of servers) each.close();
  }
  if (callers.size === 0) return;
  throw new WeirError(
    "AlreadyExists",
    `Cannot create a cluster: hosts of an existing one (${[...callers].join(", ")}) expect a master at ` +
      `${address}:${rpcPort}. Hint: if this host has lost its disk, run weir host remove and weir join-token create on ` +
      "another master, and weir join here. To create a second cluster anyway, pass --force",
  );
}
