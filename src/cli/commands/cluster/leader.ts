/** Runs the commands that talk to the leader directly, without a client session. */
import { connectLeader } from "../../../client/monitoring/cluster-view.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { type CliContext, type CommonOptions, configOf, outputOf } from "../../context.ts";
import type { Output } from "../../format/output.ts";

export async function withLeader(
  context: CliContext,
  options: CommonOptions,
  use: (connection: MasterConnection, output: Output) => Promise<void>,
): Promise<void> {
  const connection = await connectLeader(configOf(context, options));
  try {
    await use(connection, outputOf(context, options));
  } finally {
    connection.close();
  }
}
