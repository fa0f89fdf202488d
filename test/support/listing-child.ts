/** Runs listing commands on generated rows, and prints the length of each output. */
import { weirIn } from "../integration/support/weir-command.ts";
import { listingClient } from "./fakes/listing-client.ts";

const [config, count, nameLength, ...commands] = process.argv.slice(2);
const connect = async () =>
  listingClient(Number(count), (n) => `${n}`.padEnd(Number(nameLength), "x"));
for (const command of commands) {
  let length = 0;
  const stdout = { write: (text: string | Uint8Array) => (length += text.length) };
  const { status, stderr } = await weirIn({ connect, stdout }, [
    ...command.split(" "),
    "--config",
    config!,
  ]);
  if (status !== 0) throw new Error(stderr);
  console.log(length);
}
