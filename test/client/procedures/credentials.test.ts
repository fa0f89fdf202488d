import assert from "node:assert/strict";
import { revokeCertificate } from "../../../src/client/procedures/credentials.ts";
import type { WeirClient } from "../../../src/client/client.ts";
import { WeirError } from "../../../src/lib/errors.ts";

/** Returns a client of one master and one worker, of which `refusing` do not answer the survey. */
function clientOf(...refusing: string[]): WeirClient {
  const members = [{ name: "master", role: "voter" }];
  return {
    masters: { credentials: {}, call: async () => ({ members }) },
    processes: {
      list: async () => ["master", "worker"].map((id) => ({ id, kind: id, isUp: true })),
      credentials: async ({ id }: { id: string }) => {
        if (refusing.includes(id)) throw new WeirError("NotPermitted", "Cannot answer");
        return { certificateId: id };
      },
    },
  } as unknown as WeirClient;
}

describe("revokeCertificate", () => {
  it("cannot be prevented by the process that holds the certificate", async () => {
    const result = await revokeCertificate(clientOf("worker"), "worker", { force: true });
    assert.deepEqual(result.unreachable, ["worker"]);
  });

  it("reports that the caller is no admin", async () => {
    await assert.rejects(revokeCertificate(clientOf("master", "worker"), "worker"), {
      code: "NotPermitted",
    });
  });
});
