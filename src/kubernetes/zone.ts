/**
 * `weir kubernetes zone` writes the zone of a pod's node to a file, which is empty if the node has
 * none. Kubernetes copies that label of the node into the endpoints of the pod's Service. Reading
 * it there needs only a Role, whereas reading the node needs a ClusterRole, which neither a
 * namespace's admin nor a WeirCluster may grant.
 */
import { writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { WeirError } from "../lib/errors.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { connectKubernetes, kubernetesError } from "./client.ts";

const operation = "Cannot find the node's zone";
const timeoutMs = 60_000;

export async function run(args: string[]): Promise<void> {
  const text = { type: "string" } as const;
  const { values } = parseArgs({ args, options: { service: text, "pod-uid": text, out: text } });
  const { service, "pod-uid": uid, out } = values;
  if (service === undefined || uid === undefined || out === undefined) {
    throw new WeirError("InvalidArgument", `${operation}: expected --service, --pod-uid and --out`);
  }
  const { discovery, namespace } = connectKubernetes();
  const labelSelector = `kubernetes.io/service-name=${service}`;
  const retry = new Retry(policies.slow, { timeoutMs });
  do {
    const { items } = await discovery
      .listNamespacedEndpointSlice({ namespace, labelSelector })
      .catch((thrown: unknown) => {
        throw kubernetesError(thrown, operation);
      });
    // An earlier pod of the same name may still be listed, with another node. A slice without
    // endpoints has null instead of a list.
    const endpoints = items.flatMap((slice) => (slice as Partial<typeof slice>).endpoints ?? []);
    const own = endpoints.find(({ targetRef }) => targetRef?.uid === uid);
    if (own !== undefined) {
      writeFileSync(out, own.zone ?? "");
      return;
    }
  } while (await retry.again());
  throw new WeirError("NotFound", `${operation}: the Service "${service}" does not list this pod`);
}
