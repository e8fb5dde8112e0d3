#!/bin/sh
# rustdoc with its JSON output, which is unstable. Setting this variable for cargo would rebuild the dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
