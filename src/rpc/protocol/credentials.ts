/**
 * Protects credentials in UFS options: encrypts them at rest and redacts them in journal output.
 */
import { asOfOption } from "../../lib/as-of.ts";
import { selectionOptions } from "../../lib/commit-files.ts";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import { WeirError } from "../../lib/errors.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { isSealed, openWithAny, sealText } from "../../lib/encrypted-text.ts";
import { type Command, entryPayload } from "./commands.ts";
import { queueOption } from "../../lib/s3-limits.ts";
import { type MountLayer, syncIntervalOption } from "./types/mounts.ts";
import { encryptHiddenOption } from "../../lib/reserved-names.ts";
import { redactUri } from "../../lib/redact-uri.ts";
import { defaultRightsOptions } from "../../lib/default-rights.ts";
import { rateLimitOptions } from "../../lib/ufs-rate-limits.ts";

type Options = Readonly<Record<string, string>>;

/** Options that are safe to display. Every other option is treated as a credential. */
const shownOptions: ReadonlySet<string> = new Set([
  "account",
  "caFile",
  "endpoint",
  "index",
  "confined",
  ...selectionOptions,
  "region",
  "pathStyle",
  "profile",
  "roleArn",
  "roleSessionName",
  "roleDurationSeconds",
  "stsEndpoint",
  "stsRegion",
  "anonymous",
  "requesterPays",
  "server",
  "sse",
  "sseKmsKeyId",
  "storageClass",
  queueOption,
  asOfOption,
  "attributes",
  ...defaultRightsOptions,
  encryptHiddenOption,
  syncIntervalOption,
  ...rateLimitOptions,
]);

export function withoutCredentials(options: Options): Record<string, string> {
  return Object.fromEntries(Object.entries(options).filter(([key]) => shownOptions.has(key)));
}

/** Replaces the credentials in an encoded `entryPayload` with "hidden". */
export function payloadWithoutCredentials(payload: Uint8Array): Uint8Array {
  const entry = decode(entryPayload, payload, "an entry");
  let isChanged = false;
  const requests = entry.requests.map((request) => ({
    ...request,
    commands: request.commands.map((command) => {
      const shown = shownCommand(command);
      isChanged ||= shown !== command;
      return shown;
    }),
  }));
  return isChanged ? encode(entryPayload, { ...entry, requests }) : payload;
}

/**
 * Rejects a mount command with credentials inside a URI, because URIs are stored and displayed in
 * plaintext. This must run before the command is logged: the journal also keeps commands that the
 * state machine rejects.
 * @throws WeirError `InvalidArgument`
 */
export function rejectInlineCredentials(command: Command): void {
  if (command.kind !== "mount" && command.kind !== "updateMount") return;
  for (const ufs of [command, ...(command.layers ?? [])]) {
    const options = withoutCredentials("set" in ufs ? ufs.set : ufs.options);
    for (const address of ["uri" in ufs ? (ufs.uri ?? "") : "", ...Object.values(options)]) {
      if (redactUri(address) === address) continue;
      throw new WeirError(
        "InvalidArgument",
        `Cannot use "${redactUri(address)}": the address contains credentials or a query. Hint: pass credentials as options, such as secretKey, password or token`,
      );
    }
  }
}

function shownCommand(command: Command): Command {
  const shown = command.kind === "bootstrap" ? { ...command, hiddenKey: "hidden" } : command;
  return withCredentials(shown, () => "hidden");
}

/** Transforms an option value that may be a credential. */
type Change = (value: string, key: string) => string;

/** Returns the command with `change` applied to each of its credentials. */
export function withCredentials(command: Command, change: Change): Command {
  if (command.kind === "bootstrap") {
    return { ...command, rootOptions: changed(command.rootOptions, change) };
  }
  if (command.kind === "mount") {
    const { layers } = command;
    const changedLayer = (layer: MountLayer) => ({
      ...layer,
      options: changed(layer.options, change),
    });
    return {
      ...command,
      options: changed(command.options, change),
      ...(layers === undefined ? {} : { layers: layers.map(changedLayer) }),
    };
  }
  if (command.kind !== "updateMount") return command;
  const layers = command.layers?.map((layer) => ({ ...layer, set: changed(layer.set, change) }));
  return {
    ...command,
    set: changed(command.set, change),
    ...(layers === undefined ? {} : { layers }),
  };
}

function changed(options: Options, change: Change): Record<string, string> {
  return Object.fromEntries(
    Object.entries(options).map(([key, value]) => [
      key,
      shownOptions.has(key) ? value : change(value, key),
    ]),
  );
}

/** Encrypts a command's credentials before they reach the journal, metastore or backups. */
export function withSealedCredentials<C extends Command>(command: C, secret: ClusterSecret): C {
  return withCredentials(command, (value, key) => sealText(secret, value, key)) as C;
}

/**
 * Decrypts the credentials in UFS options. Plaintext values are returned unchanged.
 * @throws WeirError `PermissionDenied` if they were encrypted with a different secret
 */
export function decryptedOptions(
  { uri, options }: { readonly uri: string; readonly options: Options },
  secrets: readonly ClusterSecret[],
): Record<string, string> {
  const undecryptable: string[] = [];
  const opened = changed(options, (value, key) => {
    if (!isSealed(value)) return value;
    const text = openWithAny(secrets, value, key);
    if (text === undefined) undecryptable.push(key);
    return text ?? "";
  });
  if (undecryptable.length === 0) return opened;
  const names = undecryptable.map((key) => `"${key}"`).join(" and ");
  const reason =
    secrets.length === 0 ? "this process has no secret" : "this process has a different secret";
  const flags = undecryptable.map((key) => `--option ${key}=@env:NAME`).join(" ");
  throw new WeirError(
    "PermissionDenied",
    `Cannot use ${uri}: cannot decrypt ${names} in its options: encryption used the cluster secret (security.secretFile), ` +
      `and ${reason}. Hint: weir fs update-mount PATH ${flags}, or restore the previous secret`,
  );
}
