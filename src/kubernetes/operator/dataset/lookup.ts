/** Finds the operator's Datasets, and the policies of their clusters. */
import { type ClusterName, readClusterConfig } from "../admin.ts";
import { listResources } from "../controller.ts";
import { isWatched, type OperatorContext } from "../resource.ts";
import { identityOf } from "./identity.ts";
import { type DatasetPolicy, datasetPolicyOf } from "./policy.ts";
import { type Dataset, datasetPlural, type DatasetSpec, type DatasetStatus } from "./resource.ts";

/** Lists the Datasets, in any namespace, whose cluster is in a watched namespace. */
export async function listDatasets(context: OperatorContext): Promise<Dataset[]> {
  const everywhere = { ...context, namespaces: [] };
  const all = await listResources<DatasetSpec, DatasetStatus>(everywhere, datasetPlural);
  return all.filter((each) => isWatched(context, identityOf(each).cluster.namespace));
}

/** @throws WeirError `NotFound` if the cluster is not installed */
export async function readPolicy(
  context: OperatorContext,
  cluster: ClusterName,
): Promise<DatasetPolicy> {
  return datasetPolicyOf(await readClusterConfig(context, cluster));
}
