package app

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/member"
)

// createPrivately makes all files that the process creates from now on accessible only to their
// owner. Pebble takes its modes from the umask.
//
// NB: the server calls it after it has opened its listeners, so that the operator's umask decides
// who may connect to a Unix socket.
func createPrivately() { syscall.Umask(member.OthersMode) }
