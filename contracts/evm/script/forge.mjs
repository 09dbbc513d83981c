// Runs forge with the given arguments and exits with its exit code. The npm package's own launcher always exits
// with 0, which would hide failing tests.

import { spawnSync } from "node:child_process";
import { createRequire } from "node:module";

const ARCHITECTURES = { x64: "amd64", arm64: "arm64" };

const platform = `${process.platform}-${ARCHITECTURES[process.arch]}`;
const forge = createRequire(import.meta.url).resolve(`@foundry-rs/forge-${platform}/bin/forge`);
const { status, error } = spawnSync(forge, process.argv.slice(2), { stdio: "inherit" });
if (error) throw error;
// None where a signal ended it.
process.exit(status ?? 1);
