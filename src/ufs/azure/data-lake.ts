/**
 * Refuses accounts with a hierarchical namespace. They list `a/b` before `a-b`, show each directory as
 * an empty blob, and drop the slash of a marker, so Weir would miss files and invent others.
 */
import type { ContainerClient } from "@azure/storage-blob";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { request } from "./requests.ts";

/**
 * Asks for the kind of account. The Storage Blob Data roles may not, and get 403 or 404, so for them
 * any blob of the container decides.
 * @throws WeirError `NotSupported`
 */
export async function requireFlatAccount(
  client: ContainerClient,
  operation: string,
): Promise<void> {
  const optional = <T>(send: (options: { abortSignal: AbortSignal }) => Promise<T>) =>
    request(operation, undefined, send).catch(undefinedOn("NotFound")).catch(ignoreRefusal);
  const account = await optional((options) => client.getAccountInfo(options));
  if (account?.isHierarchicalNamespaceEnabled === true) throw dataLakeError(operation);
  if (account !== undefined) return;
  const page = await optional((options) =>
    client.listBlobsFlat(options).byPage({ maxPageSize: 1 }).next(),
  );
  if (page?.done === false) requireFlatListing(page.value._response.bodyAsText, operation);
}

/**
 * Only such an account lists a `ResourceType`, and does so for each entry (List Blobs, since version
 * 2020-10-02). This also catches an account that is upgraded while it is mounted.
 * @throws WeirError `NotSupported`
 */
export function requireFlatListing(xml: string, operation: string): void {
  if (xml.includes("<ResourceType>")) throw dataLakeError(operation);
}

function dataLakeError(operation: string): WeirError {
  const reason = "accounts with a hierarchical namespace (Data Lake Storage) are not supported";
  return new WeirError("NotSupported", `${operation}: ${reason}`);
}
