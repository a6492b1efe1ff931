package app

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// setPrivateUmask makes all files that the process creates from now on accessible only to their owner.
//
// NB: the server must open its Unix sockets before this call, so that they get their permissions from the umask that
// the operator chose.
func setPrivateUmask() { syscall.Umask(member.OthersMode) }
