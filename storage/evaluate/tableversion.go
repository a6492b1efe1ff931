package evaluate

import "context"

// A TableVersion identifies one version of a table of records, such as the table of users and roles. A request carries
// the version that was used for the permission check. If the table changes before evaluation, the request is refused.
// The zero value means that no check was made.
type TableVersion struct {
	Table   string
	Version int64
}

// DoIfCurrent is like Do, but returns ErrRecordsChanged if the given table version is outdated.
//
// The version must be checked here, and not when the request is queued. Otherwise a waiting request could read data
// that was written after its user lost read permission.
func (s *stage) DoIfCurrent(ctx context.Context, op Op, tableVersion TableVersion) (Result, error) {
	if tableVersion.Table != "" {
		if err := s.cfg.CheckVersion(tableVersion); err != nil {
			return Result{}, err
		}
	}
	return s.Do(ctx, op)
}
