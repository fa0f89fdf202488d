/**
 * A repository on the Hugging Face Hub, as a read-only UFS for data sets. It lists whole commits
 * (listing.ts), and reads a file from the commit in its fingerprint (downloads.ts), so a branch that moves
 * never changes a generation.
 *
 * Invariant: the server and the token come only from the mount's options, never from the environment.
 */
import { WeirError } from "../../lib/errors.ts";
import type { HubAddress } from "../../lib/hub-address.ts";
import { defaultDirectory } from "../entries.ts";
import { mountRefusal } from "../errors.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { HttpClient } from "../http/client.ts";
import { cannot } from "../paths.ts";
import { readOnlyView } from "../read-only.ts";
import type { UnderFileSystem } from "../types.ts";
import { Downloads } from "./downloads.ts";
import { CommitListing } from "./listing.ts";
import { Repository } from "./repository.ts";
import { selectionOf } from "./selection.ts";
import type { OnRequest } from "../request-kinds.ts";

interface HubTarget {
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  readonly isTrial?: boolean | undefined;
  readonly onRequest?: OnRequest | undefined;
}

/** Opens the UFS without contacting it. @throws WeirError `InvalidArgument` for bad options */
export async function openHub(address: HubAddress, target: HubTarget): Promise<UnderFileSystem> {
  const { uri, options, isTrial = false } = target;
  const { endpoint = "https://huggingface.co", token, caFile } = options;
  const refuse = mountRefusal(uri);
  const url = URL.parse(endpoint);
  if (url === null || !/^https?:$/.test(url.protocol) || url.href !== url.origin + url.pathname)
    throw refuse("the endpoint is invalid, expected http(s)://HOST[/PATH]");
  if (token !== undefined && !/^[\w.~+/=-]+$/.test(token))
    throw refuse("the token is empty or has an invalid character, expected one such as hf_…");
  const isSelected = selectionOf(options);
  const credentials =
    token === undefined ? undefined : { origin: url.origin, authorization: `Bearer ${token}` };
  const client = await HttpClient.create(await loadCaCertificates(caFile, refuse), credentials);
  client.onRequest = target.onRequest;
  const hasToken = token !== undefined;
  const repository = new Repository({ address, endpoint: url, client, hasToken, isTrial });
  const listing = new CommitListing(repository, isSelected);
  const downloads = new Downloads(repository);
  const notIndexed = (operation: string) =>
    new WeirError("NotSupported", `${operation}: a repository can be used only as a data set`);
  const hub: Pick<UnderFileSystem, "uri" | "list" | "listCommit" | "stat" | "read" | "close"> = {
    uri,
    async list(path, { limit, signal }) {
      const operation = cannot(hub, "list", path);
      if (path !== "" || limit > 0) throw notIndexed(operation);
      if (isTrial) await listing.requireFiles({ operation, signal });
      else await listing.resolve(address.revision, { operation, signal });
      return { entries: [], last: false };
    },
    listCommit: (path, page) => listing.page(page, cannot(hub, "list", path)),
    stat: (path) =>
      path === ""
        ? Promise.resolve(defaultDirectory)
        : Promise.reject(notIndexed(cannot(hub, "stat", path))),
    read: (path, range) => downloads.read(path, range, cannot(hub, "read", path)),
    close() {
      client.close();
      return Promise.resolve();
    },
  };
  return readOnlyView(hub, "a repository is read-only");
}
