{{- /*
Rejects values with which the pods would start, but turn their clients away. A template can't tell a new cluster from
an existing one, so each message has the values for both.
*/}}
{{- $settings := include "raft.settings" . | fromJson }}
{{- $login := "settings.Gate.RequireLogin=false, or true if all its clients log in" }}
{{- $manual := "Nothing was changed. See docs/guide/how-to/containers.md" }}
{{- if not (or (include "raft.hasTls" .) $settings.RAFT_TLS_MODE) }}
{{- fail (printf "without TLS, the nodes would reject the gates. For a new cluster, set tls.secretPrefix to the Secrets with the directories of `raft-ctl init`. To keep an existing one open to all pods, set settings.Tls.Mode=off and %s. %s" $login $manual) }}
{{- end }}
{{- $mode := get $settings "RAFT_TLS_MODE" | lower }}
{{- if and (has $mode (list "allow" "prefer")) (not $settings.RAFT_TLS_PLAINTEXTHOSTS) }}
{{- fail (printf "with the mode %s, the nodes would reject gates and clients that don't use TLS yet. Until the mode is require, set settings.Tls.PlaintextHosts=any. %s" $mode $manual) }}
{{- end }}
{{- if not (include "raft.requiresPermissions" .) }}
{{- if not $settings.RAFT_GATE_REQUIRELOGIN }}
{{- fail (printf "the gates would require a login, but the cluster may have no users. For a new cluster with TLS, set settings.Cluster.RequirePermissions=true. To keep an existing one as it is, set %s. %s" $login $manual) }}
{{- end }}
{{- else if and .Values.archive.target (not .Values.archive.tokenSecret) (not .Values.tls.secretName) }}
{{- fail (printf "the archiver would have no rights: set archive.tokenSecret to a Secret with the token of a user who has the backup privilege. %s" $manual) }}
{{- end }}
