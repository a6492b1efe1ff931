// Package subcommand has what all subcommands share: their help, checks of arguments, --write-out, and the errors that
// select an exit code.
package subcommand
