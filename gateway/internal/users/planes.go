package users

import (
	"bytes"
	"slices"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/route"
)

// ControlPlanes returns those of the control planes in which the caller may read some key.
func (c Caller) ControlPlanes(all []route.Prefix) []route.Prefix {
	if len(all) == 0 || Admin(c) == nil {
		return all
	}
	permissions := c.Permissions()
	return slices.DeleteFunc(slices.Clone(all), func(prefix route.Prefix) bool {
		// A readable range either covers the start of the control plane, or starts inside it.
		root := []byte(prefix.Root())
		return !c.MayRead(root, nil) && !slices.ContainsFunc(permissions, func(p auth.Permission) bool {
			return bytes.HasPrefix(p.Key, root) && c.MayRead(p.Key, nil)
		})
	})
}

// Permissions returns the permissions of all the caller's roles. Use MayRead to check one.
func (c Caller) Permissions() (all []auth.Permission) {
	if c.User() == "" {
		return nil
	}
	if u, err := c.State.User(c.User()); err == nil {
		for _, name := range u.Roles {
			if role, err := c.State.Role(name); err == nil {
				all = append(all, role.Permissions...)
			}
		}
	}
	return all
}

// Owns reports whether the caller is a known user who may write all keys of a control plane.
func (c Caller) Owns(prefix route.Prefix) bool {
	root := []byte(prefix.Root())
	return c.User() != "" && c.State.CheckDelete(c.Identity, root, route.PathEnd(root)) == nil
}
