package datadir

import "golang.org/x/sys/unix"

// creationTime returns the time at which a directory was made, in Unix nanoseconds, or 0 if it is unknown.
func creationTime(dir string) int64 {
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_BTIME, &stat) != nil || stat.Mask&unix.STATX_BTIME == 0 {
		return 0
	}
	return stat.Btime.Sec*1e9 + int64(stat.Btime.Nsec)
}
