// Package pty gives tests a pseudo-terminal.
package pty
