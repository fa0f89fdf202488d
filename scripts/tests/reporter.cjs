// Prints one JSON line per event, for execute.ts. Mocha's own json-stream reporter does the same,
// but cannot be combined with --parallel. Each event starts with a record separator (RFC 7464),
// because a test's output may precede it on the same line.
module.exports = class JsonLinesReporter {
  constructor(runner) {
    const print = (kind, detail) => process.stdout.write(`\x1e${JSON.stringify([kind, detail])}\n`);
    const describe = (test) => ({
      fullTitle: test.fullTitle(),
      file: test.file,
      duration: test.duration,
    });
    runner.on("pass", (test) => print("pass", describe(test)));
    runner.on("fail", (test, error) => {
      // fast-check reports the failed assertion as the cause.
      const stack = [error.stack ?? error.message, error.cause?.stack].filter(Boolean).join("\n");
      print("fail", { ...describe(test), stack });
    });
    runner.on("end", () => print("end", runner.stats));
  }
};
