package v1alpha1

import "github.com/pebbledash/pebbledash/gateway/historypb"

// FromProto converts authors from the History service's type to the type of this API.
func FromProto(authors []*historypb.Author) (all []Author) {
	for _, a := range authors {
		all = append(all, Author{
			User: a.User, Groups: a.Groups, Impersonator: a.Impersonator, Address: a.Address, UserAgent: a.UserAgent, AuditID: a.AuditId, Exact: a.Exact,
		})
	}
	return all
}

// ToProto is the inverse of FromProto.
func ToProto(authors []Author) (all []*historypb.Author) {
	for _, a := range authors {
		all = append(all, &historypb.Author{
			User: a.User, Groups: a.Groups, Impersonator: a.Impersonator, Address: a.Address, UserAgent: a.UserAgent, AuditId: a.AuditID, Exact: a.Exact,
		})
	}
	return all
}
