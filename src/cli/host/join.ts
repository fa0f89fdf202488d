/** Prepares a host that joins a cluster. It needs a token only for certificates that it lacks. */
import { resolve } from "node:path";
import type { MasterAddress } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { readTextFile } from "../../lib/user-text.ts";
import {
  type HostRole,
  type JoinToken,
  parseJoinToken,
} from "../../security/joining/join-token.ts";
import { readKnownMasters } from "../../security/joining/known-masters.ts";
import { readSharedFiles } from "../../security/joining/shared-files.ts";
import { certificateId, certificatesIn } from "../../security/tls/certificates.ts";
import { credentialsError } from "../../security/tls/credentials.ts";
import type { CliContext } from "../context.ts";
import { refusedRoles, renewExpired } from "./agent.ts";
import { discover, type Endpoint } from "./discovery.ts";
import { enroll } from "./enroll.ts";
import type { HostFiles } from "./files.ts";
import { type HostRecord, readRecord } from "./layout.ts";
import {
  gatewayNames,
  type HostOptions,
  localSettingsOf,
  planHost,
  requireNoMasterData,
  requireOwnAddress,
  requireUnused,
  saveHost,
} from "./options.ts";
import { generateConfig, merged, parseSharedSettings } from "./settings.ts";
import { tokenVariable } from "./supervisor.ts";

export interface JoinOptions extends HostOptions {
  readonly endpoints: readonly Endpoint[];
  readonly token?: string;
  readonly tokenFile?: string;
}

export async function prepareJoiningHost(
  context: CliContext,
  files: HostFiles,
  options: JoinOptions,
  signal: AbortSignal,
): Promise<void> {
  const { layout } = files;
  const { endpoints } = options;
  const before = readRecord(layout);
  if (before === undefined && options.roles === undefined) {
    const hint = "Hint: pass --roles, such as --roles worker,mount";
    throw new WeirError(
      "InvalidArgument",
      `Cannot join: "${layout.home}" has no roles yet. ${hint}`,
    );
  }
  if (before === undefined) requireUnused(layout);
  let record = await planHost({ layout, cwd: context.cwd }, options, before);
  const local = localSettingsOf(layout, options);
  const check = (settings: string) => {
    const masters = endpoints.map(seedOf);
    const { config } = generateConfig(layout, { record, settings, local, masters });
    if (record.roles.includes("master") && !before?.roles.includes("master")) {
      requireNoMasterData(config.master.dataDir);
    }
  };
  const token = tokenOf(context, options, { isOptional: before !== undefined });
  const roles = await rolesToRequest(files, { before, record, token });
  if (roles.length === 0) {
    await requireOwnAddress(record.address);
    check(files.shared.settings);
    saveHost(layout, record, local);
    // The masters may all have been replaced while this host was off.
    const known = readKnownMasters(layout.certs);
    const isNew = ({ host, port }: Endpoint) =>
      !known.some((each) => each.host === host && each.rpcPort === port);
    if (!record.roles.includes("master") && endpoints.every(isNew)) {
      files.saveMasters([...known, ...endpoints.map(seedOf)]);
    }
    return;
  }
  if (token === undefined) {
    const isRenamed = before?.roles.includes("gateway") && namesOf(before) !== namesOf(record);
    const reason =
      isRenamed && roles.length === 1
        ? `its gateway needs a new certificate for the names ${namesOf(record)}`
        : `it has no valid certificate as ${roles.join(" or ")}`;
    throw new WeirError(
      "Unauthenticated",
      `Cannot join: this host needs a token, because ${reason}. ` +
        `Hint: run weir join-token create on a master, and pass --token, --token-file or ${tokenVariable}`,
    );
  }
  const discovered = await discover(endpoints, token.pin, signal);
  const address = record.address || discovered.localAddress;
  record = { ...record, address, clusterName: discovered.clusterName };
  await requireOwnAddress(address);
  check("");
  const ask = (wanted: readonly HostRole[], settings: string) => {
    const names = gatewayNames(record.aliases, merged(parseSharedSettings(settings), local));
    const aliases = wanted.includes("gateway") ? names : [];
    const enrollment = {
      record: { ...record, aliases },
      roles: wanted,
      token,
      endpoints,
      discovered,
    };
    return enroll(files, enrollment, signal);
  };
  let reply = await ask(roles, "");
  const { settings } = reply.files;
  // The cluster's settings, which were unknown until now, can give a gateway further names.
  if (roles.includes("gateway") && gatewayNames([], parseSharedSettings(settings)).length > 1) {
    reply = await ask(roles, settings);
  }
  check(settings);
  const pins = [...new Set([...record.pins, token.pin])];
  saveHost(layout, { ...record, clusterId: reply.clusterId, pins }, local);
  files.saveShared(reply.files);
  files.saveMasters(reply.masters);
  for (const [i, role] of roles.entries())
    await files.saveCertificate(role, reply.certificates[i]!);
}

const namesOf = ({ address, aliases }: HostRecord) => [address, ...aliases].join(", ");

/** Stands for a master whose name is not known yet. */
function seedOf({ host, port }: Endpoint, index: number): MasterAddress {
  return { name: `unknown-${index + 1}`, host, rpcPort: port, raftPort: 0 };
}

/** Returns the roles for which this host lacks a certificate that the cluster accepts. */
async function rolesToRequest(
  files: HostFiles,
  given: { before: HostRecord | undefined; record: HostRecord; token: JoinToken | undefined },
): Promise<readonly HostRole[]> {
  const { before, record, token } = given;
  const { certs } = files.layout;
  const shared = readSharedFiles(certs);
  if (before === undefined || shared === undefined) return record.roles;
  // The token is of another cluster, or of a CA that this host has missed. The masters tell which.
  const pins = [...before.pins, ...certificatesIn(shared.ca).map(certificateId)];
  if (token !== undefined && !pins.includes(token.pin)) return record.roles;
  files.saveConfig();
  await renewExpired(files, before);
  const usable = before.roles.filter(
    (role) =>
      credentialsError({ certsDir: certs }, before.clusterName, role) === undefined &&
      (role !== "gateway" || namesOf(before) === namesOf(record)),
  );
  const refused = await refusedRoles(files.config, usable);
  return record.roles.filter((role) => !usable.includes(role) || refused.includes(role));
}

function tokenOf(
  { cwd, environment }: CliContext,
  { token, tokenFile }: JoinOptions,
  { isOptional }: { readonly isOptional: boolean },
): JoinToken | undefined {
  let text = token ?? environment[tokenVariable];
  try {
    if (tokenFile !== undefined)
      text = readTextFile(resolve(cwd, tokenFile), `Cannot read the token in "${tokenFile}"`);
  } catch (error) {
    // The file may have been deleted after the first run of the same command.
    if (!isOptional) throw error;
  }
  return text ? parseJoinToken(text) : undefined;
}
