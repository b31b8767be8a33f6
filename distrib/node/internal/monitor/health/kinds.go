package health

import (
	"maps"
	"slices"
)

// Kind identifies a type of problem. The strings appear in metrics, gossip and JSON output, and
// must not change.
type Kind string

// The kinds of problem. docs/operating/monitoring.md says when each is reported.
const (
	NotServing          Kind = "not_serving"
	ClockSkewed         Kind = "clock_skewed"
	DiskFull            Kind = "disk_full"
	StoreFailing        Kind = "store_failing"
	Corruption          Kind = "corruption"
	RangesLost          Kind = "ranges_lost"
	CertificateExpired  Kind = "certificate_expired"
	CertificateRevoked  Kind = "certificate_revoked"
	QuorumLost          Kind = "quorum_lost"
	RestoreUnfinished   Kind = "restore_unfinished"
	ClusterConflict     Kind = "cluster_conflict"
	MetadataUnavailable Kind = "metadata_unavailable"
	MetadataDegraded    Kind = "metadata_degraded"
	Rebuilding          Kind = "rebuilding"
	DiskLow             Kind = "disk_low"
	WriteStall          Kind = "write_stall"
	StoreSlow           Kind = "store_slow"
	NodeDown            Kind = "node_down"
	IncompatibleVersion Kind = "incompatible_version"
	ClockOffset         Kind = "clock_offset"
	LinkDown            Kind = "link_down"
	GossipDown          Kind = "gossip_down"
	HintsPending        Kind = "hints_pending"
	RepairPending       Kind = "repair_pending"
	BacklogStalled      Kind = "backlog_stalled"
	ChangeRunning       Kind = "change_running"
	RepairOverdue       Kind = "repair_overdue"
	ChangeBlocked       Kind = "change_blocked"
	CertificateExpiring Kind = "certificate_expiring"
	GossipKeyOverdue    Kind = "gossip_key_overdue"
	UnderReplicated     Kind = "under_replicated"
	JoinMissing         Kind = "join_missing"
	BackupOld           Kind = "backup_old"
	CorruptionHealed    Kind = "corruption_healed"
	TailDropped         Kind = "tail_dropped"
	MixedVersions       Kind = "mixed_versions"
	UpgradeUnfinalized  Kind = "upgrade_unfinalized"
	NodeNotAdded        Kind = "node_not_added"
	TooFewNodes         Kind = "too_few_nodes"
	NamespaceRestoring  Kind = "namespace_restoring"
	PartitionOversized  Kind = "partition_oversized"
)

// scope says which readiness checks report a kind of problem.
type scope uint8

const (
	scopeNone    scope = iota // the problem does not affect the node's requests
	scopeNode                 // another node would serve the requests better
	scopeCluster              // all nodes are affected alike
)

func runbook(section string) string { return " (docs/operating/runbook.md#" + section + ")" }

const renewCertificate = "replace the node's certificate files, which it reloads without a restart (docs/operating/security.md#renew-certificates)" +
	"; if it is the CA, replace that (docs/operating/security.md#replace-the-ca)"

var kinds = map[Kind]struct {
	severity Severity
	scope    scope
	remedy   string
}{
	NotServing:  {Critical, scopeNode, "wait for the node to start; if it does not, its log says what it is waiting for"},
	ClockSkewed: {Critical, scopeNode, "correct the machine's clock; the node resumes without a restart" + runbook("wrong-clock")},
	DiskFull: {Critical, scopeNode,
		"grow the volume, or delete keys or other programs' files; writes resume without a restart" + runbook("full-disk")},
	StoreFailing: {Critical, scopeNode, "check the disk and the kernel log, and replace the disk if it is failing" + runbook("replaced-disk")},
	Corruption: {Critical, scopeNode, "start the nodes that are down, keep them running while the node heals, and check the disk; " +
		"only if other replicas are damaged or gone for good, give up the damaged data with kvctl repair --accept-loss" + runbook("corrupt-file")},
	RangesLost: {Critical, scopeNode,
		"bring back a node that has the data; if none is left, restore a backup or accept the loss with kvctl cluster recover" + runbook("lost-etcd-quorum")},
	CertificateExpired: {Critical, scopeNode, renewCertificate},
	CertificateRevoked: {Critical, scopeNode, "give the node a new certificate, or remove it if it was taken over (docs/operating/security.md#revoke-a-node)"},
	QuorumLost: {Critical, scopeCluster,
		"bring back or repair the named nodes; if they are gone for good, run kvctl cluster recover" + runbook("lost-etcd-quorum")},
	RestoreUnfinished: {Critical, scopeCluster, "wait for kvctl backup restore, or run it again if it was interrupted" + runbook("restore")},
	// Another cluster must not be able to take a healthy node out of service.
	ClusterConflict: {Critical, scopeNone,
		"if the node lost its disk and created a cluster by mistake, stop it, move its directory aside and start it with --join; " +
			"otherwise stop the obsolete cluster" + runbook("replaced-disk")},

	MetadataUnavailable: {Warning, scopeCluster,
		"check again in a few seconds, because etcd may be electing a leader; otherwise start a majority of its members; " +
			"only if they or their latest data are lost, run kvctl cluster recover" + runbook("lost-etcd-quorum")},
	MetadataDegraded: {Warning, scopeNone, "keep all other nodes running until the node has joined etcd" + runbook("replaced-disk")},
	Rebuilding: {Warning, scopeNode, "keep all other nodes running until the rebuild has finished; " +
		"if a node that it waits for is gone for good, run kvctl cluster recover --lost NODE" + runbook("replaced-disk")},
	DiskLow:    {Warning, scopeNode, "grow the volume or add nodes before the disk is full" + runbook("full-disk")},
	WriteStall: {Warning, scopeNode, "reduce the write load, use a faster disk or add nodes (docs/operating/deploy.md#tuning)"},
	StoreSlow: {Warning, scopeNode,
		"check the disk and its other users; if all nodes are slow, reduce the write load" + runbook("slow-disk-or-broken-link")},
	NodeDown: {Warning, scopeNone,
		"start the node or repair its network; if the machine is gone, replace it with kvctl cluster replace" + runbook("dead-node")},
	IncompatibleVersion: {Warning, scopeNone, "start the node with a release that supports the cluster version" + runbook("upgrade")},
	ClockOffset:         {Warning, scopeNone, "check time synchronization on both machines" + runbook("wrong-clock")},
	HintsPending: {Warning, scopeNone,
		"start the target node if it is down, and stop no other node until the hints are delivered" + runbook("dead-node")},
	LinkDown: {Warning, scopeNone, "check the firewalls and routes between the nodes, in both directions" + runbook("slow-disk-or-broken-link")},
	GossipDown: {Warning, scopeNone,
		"unless the node has just started, open the gossip ports for UDP and TCP, and set gossip to an address that the other nodes reach" +
			" (docs/operating/deploy.md#network)"},
	RepairPending: {Warning, scopeNone,
		"start the nodes that are down, and stop no other node until the repair has finished" + runbook("restarting-nodes")},
	BacklogStalled:      {Warning, scopeNone, "find the full error in the node's log and remove its cause; the node retries automatically"},
	ChangeRunning:       {Warning, scopeNone, "keep all nodes running until the change has finished; kvctl cluster status shows its progress"},
	RepairOverdue:       {Warning, scopeNone, "run kvctl repair --all and read its errors"},
	ChangeBlocked:       {Warning, scopeNone, "remove the cause, or cancel the change with kvctl cluster abort"},
	CertificateExpiring: {Warning, scopeNone, renewCertificate},
	GossipKeyOverdue: {Warning, scopeNone,
		"start the named nodes; if one is gone or was taken over, block its host and replace it with kvctl cluster replace" + runbook("dead-node")},
	UnderReplicated: {Warning, scopeNone,
		"add nodes, or lower the replication factor with kvctl cluster plan --replicas (docs/operating/deploy.md#add-and-remove-nodes)"},
	JoinMissing: {Warning, scopeNone, "set join to the addresses of all nodes, and restart the node" + runbook("replaced-disk")},

	BackupOld: {Notice, scopeNone, "run kvctl backup create regularly (docs/operating/deploy.md#back-up-the-cluster)"},
	CorruptionHealed: {Notice, scopeNone,
		"check the disk, and then delete DIR/data/quarantine; this notice stays until the node restarts" + runbook("corrupt-file")},
	TailDropped: {Notice, scopeNone,
		"this is normal after a power failure; otherwise check the disk" + runbook("restarting-nodes")},
	MixedVersions:      {Notice, scopeNone, "finish the upgrade or the rollback, one node at a time" + runbook("upgrade")},
	UpgradeUnfinalized: {Notice, scopeNone, "once you no longer need to roll back, run kvctl cluster finalize-upgrade" + runbook("upgrade")},
	NodeNotAdded:       {Notice, scopeNone, "add the node with kvctl cluster join or kvctl cluster replace"},
	TooFewNodes:        {Notice, scopeNone, "start more nodes with --join"},
	PartitionOversized: {Notice, scopeNone,
		"spread the keys over more partitions, because a partition stays on one set of replicas and is repaired as a whole (docs/cluster/ordered.md)"},
	NamespaceRestoring: {Notice, scopeNone,
		"wait for kvctl backup restore; if it was interrupted, run it again or cancel it with kvctl namespace drop" + runbook("restore")},
}

// symptoms are the kinds that usually follow from another problem.
var symptoms = []Kind{QuorumLost, GossipKeyOverdue, MetadataUnavailable, HintsPending, RepairPending, BacklogStalled, ChangeBlocked, ChangeRunning}

// IsSymptom reports whether problems of this kind usually follow from another problem.
func (k Kind) IsSymptom() bool { return slices.Contains(symptoms, k) }

// Kinds returns all kinds that this release knows, sorted.
func Kinds() []Kind { return slices.Sorted(maps.Keys(kinds)) }

// Severity returns the severity of problems of this kind.
func (k Kind) Severity() Severity { return kinds[k].severity }

// Remedy returns the operator's next step.
func (k Kind) Remedy() string {
	if info, ok := kinds[k]; ok {
		return info.remedy
	}
	return "run kvctl doctor against the affected node, which runs a later release"
}
