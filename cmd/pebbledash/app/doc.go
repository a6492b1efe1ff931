// Package app is the pebbledash command. It turns options into a configuration, opens the sockets
// and the log, runs the member and its gateway (server.go, open.go), and stops them on a signal. It
// also has the subcommands.
//
// A start passes through Main, NewCommand and Run. Servers share only the runtime's settings, so a
// test may run several in one process.
package app
