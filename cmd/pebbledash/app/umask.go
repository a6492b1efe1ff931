package app

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// setPrivateUmask sets the umask, so that new files are accessible only to their owner.
//
// NB: the server must open its Unix sockets before this call, so that they get their permissions from the umask that
// the operator chose.
func setPrivateUmask() { syscall.Umask(member.OthersMode) }
