/** `GET /whoami`: returns the user that the request's token authenticates. */
import type { Gateway } from "../../context.ts";
import type { Api } from "../api.ts";
import { whoami } from "../../../api/schemas/whoami.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("cluster");

export function whoamiRoutes(api: Api, { config, quorum }: Gateway): void {
  api.get(
    "/whoami",
    {
      config: { health: true },
      ...describe("whoami", "Describe the caller", {
        response: { 200: whoami },
      }),
    },
    ({ user }) => ({
      ...user,
      insecure: config.security.insecure,
      clusterName: config.clusterName,
      hasQuorum: quorum.state !== "lost",
    }),
  );
}
