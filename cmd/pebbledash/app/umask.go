package app

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// setPrivateUmask sets the umask of the process so that only the owner can access new files. Pebble takes its file
// modes from the umask.
//
// NB: the server opens its listeners before it calls setPrivateUmask. That way the operator's umask decides who may
// connect to a Unix socket.
func setPrivateUmask() { syscall.Umask(member.OthersMode) }
