#!/bin/sh
# The command `larder` of the package without a binary. With `exec`, signals reach the server itself.
program=$(node --print 'require(path.dirname(fs.realpathSync(process.argv[1]))).program' "$0") || exit
exec "$program" "$@"
