package cli

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// SetPrivateUmask sets the umask, so that new files are accessible only to their owner.
//
// NB: the server must open its Unix sockets before this call, so that they get their permissions from the umask that
// the operator chose.
func SetPrivateUmask() { syscall.Umask(member.OthersMode) }
