openapi: 3.1.0
info:
  title: Matriarch HTTP API
  version: 0.1.0
  description: The Patroni-compatible API of clusterd. See http.md for routing, headers and examples.
paths:
  /:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/primary`"
  /primary:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "This member holds a valid lease and PostgreSQL responds and accepts logins as a primary"
  /master:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/primary`"
  /read-write:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/primary`"
  /leader:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Primary or standby leader"
  /standby-leader:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "The standby leader of a standby cluster"
  /replica:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "A standby that is fit for reads, other than the standby leader"
  /read-only:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Leader or replica"
  /sync:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "A replica that every commit waits for"
  /synchronous:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/sync`"
  /quorum:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "A replica that takes part in quorum commit"
  /async:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "A replica that is neither synchronous nor in the quorum"
  /asynchronous:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/async`"
  /endpoint:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "The endpoint's pooler on this host accepts logins. It holds clients if there is no primary, but does not run while the cluster is stopped. With `?vip=vacant`, no other working member may hold the pooler's VIP. With `?vip=held`, failing logins are ignored if they fail at every pooler"
  /read-only-sync:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Leader or synchronous replica"
  /read-only-synchronous:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Same as `/read-only-sync`"
  /read-only-quorum:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "Leader or quorum replica"
  /health:
    $ref: "#/components/pathItems/HealthCheck"
    summary: "PostgreSQL is running, responds and accepts logins"
  /liveness:
    get:
      summary: "Check that the member loop is running"
      responses:
        "200": {description: "It ran recently, or the cluster is forming or paused"}
        "503": {description: "It has stalled"}
  /readiness:
    get:
      summary: "Check that this member is the primary or a streaming standby within the lag limit"
      parameters:
        - {name: lag, in: query, schema: {type: string}, description: "Maximum lag, such as 16MB; by default the lag limit for failover"}
        - {name: mode, in: query, schema: {type: string}, description: "`write` compares received instead of replayed WAL"}
      responses:
        "200": {description: "Ready"}
        "503": {description: "Not ready"}
  /patroni:
    get:
      summary: "Show this member's status"
      responses:
        "200":
          description: "The status"
          content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
  /cluster:
    get:
      summary: "List the members, their roles and lag"
      responses:
        "200":
          description: "The cluster"
          content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}
  /history:
    get:
      summary: "List timeline switches as `[timeline, LSN, reason, time, new primary]`"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "The switches, oldest first"
          content: {application/json: {schema: {type: array, items: {}}}}
  /config:
    get:
      summary: "Show the cluster settings; except for an admin, values that may be secrets are `********`"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "The settings, with their revision as the ETag"
          content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
        "502": {description: "The cluster has not formed"}
    patch:
      summary: "Change the given settings, or pause or resume the cluster"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: If-Match, in: header, schema: {type: string}, description: "The ETag of `GET /config`"}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
      responses:
        "200":
          description: "The new settings, with any warnings"
          content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "The revision has changed"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
    put:
      summary: "Replace all settings"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: If-Match, in: header, schema: {type: string}, description: "The ETag of `GET /config`"}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
      responses:
        "200":
          description: "The new settings, with any warnings"
          content: {application/json: {schema: {$ref: "#/components/schemas/Config"}}}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "The revision has changed"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /site:
    get:
      summary: "Return the site's role, the paired site and the lag between them"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "The site's status. An unknown lag has null values"
          content: {application/json: {}}
        "502": {description: "The cluster has not formed yet"}
  /dsn:
    get:
      summary: "Return a libpq connection string"
      parameters:
        - {name: role, in: query, schema: {type: string}, description: "`any` (default), `primary`, `replica` or `endpoint`"}
      responses:
        "200":
          description: "The connection string"
          content: {text/plain: {}}
        "400": {description: "Invalid role"}
        "503": {description: "No server is available"}
  /metrics:
    get:
      summary: "Return Prometheus metrics"
      responses:
        "200":
          description: "The metrics"
          content: {text/plain: {}}
  /events:
    get:
      summary: "Stream cluster events"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: after, in: query, schema: {type: string}, description: "Start after this event index"}
        - {name: limit, in: query, schema: {type: string}, description: "Otherwise start with this many past events (default 50)"}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: "Overrides `after`"}
      responses:
        "200":
          description: "Server-sent events"
          content: {text/event-stream: {}}
        "400": {description: "Invalid number"}
        "503": {description: "Too many subscribers"}
  /ui:
    get:
      summary: "Serve the web UI"
      responses:
        "200":
          description: "The page"
          content: {text/html: {}}
  /ui/state:
    get:
      summary: "Return the web UI's data"
      responses:
        "200":
          description: "The data"
          content: {application/json: {schema: {type: object}}}
  /failsafe:
    get:
      summary: "Report that Patroni's failsafe mode is not supported"
      responses:
        "502": {description: "Always"}
  /drills:
    get:
      summary: "List the drills, oldest first"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "As `clusterctl dr drill list -o json`"
          content: {application/json: {schema: {type: array, items: {type: object}}}}
    post:
      summary: "Start a drill, without waiting for its result"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [kind]
              properties:
                kind: {type: string, enum: [failover, restore, site]}
                fault: {type: string, enum: [kill-postgres, stop-renewals, drop-replication]}
                accept_data_loss: {type: boolean, description: "Allow a failover drill in async mode"}
                reason: {type: string, description: "Stored in the record"}
                dry_run: {type: boolean, description: "Only check the preconditions"}
      responses:
        "200": {description: "The record of a dry run, or of a drill that has already ended"}
        "202": {description: "The record of the running drill"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "A precondition is not met"}
        "503": {description: "No Raft leader, or outcome unknown"}
    delete:
      summary: "Cancel the running drill"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200": {description: "The record of the cancelled drill"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "No drill is running"}
        "503": {description: "No Raft leader, or outcome unknown"}
  /handoff:
    get:
      summary: "Show the steps of the handoff"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "As `clusterctl handoff status -o json`"
          content: {application/json: {schema: {type: object}}}
  /handoff/report-timestamp:
    post:
      summary: "Report the state that would survive a handoff"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                members: {type: array, items: {}, description: "The participants; default: every database member"}
                archive_timeout_ms: {type: integer, description: "Time limit for reading the upstream archive"}
      responses:
        "200": {description: "As `clusterctl handoff report-timestamp -o json`"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "No Raft leader, outcome unknown, or another member must be asked"}
  /handoff/reset-state:
    post:
      summary: "Accept a report and start the resolution"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                token: {type: string, description: "The token of the report"}
                reason: {type: string, description: "Recorded in the history"}
                dry_run: {type: boolean, description: "Change nothing"}
      responses:
        "200": {description: "The dry run was accepted"}
        "202": {description: "Recorded; the body is that of GET /handoff"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "No Raft leader, outcome unknown, or another member must be asked"}
  /handoff/database:
    post:
      summary: "Confirm, resolve and promote"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                oldest_acceptable: {type: string, description: "Refuse an older or undated state"}
                members: {type: array, items: {}, description: "The participants; default: every database member"}
                archive_timeout_ms: {type: integer, description: "Time limit for reading the upstream archive"}
                reason: {type: string, description: "Recorded in the history"}
                dry_run: {type: boolean, description: "Change nothing"}
      responses:
        "200": {description: "The dry run was accepted"}
        "202": {description: "Recorded; the body is that of GET /handoff"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "No Raft leader, outcome unknown, or another member must be asked"}
  /handoff/{step}:
    post:
      summary: "Start or retry a step of the handoff, or cancel it"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: step, in: path, required: true, schema: {type: string}, description: "deprovision, promote, reprovision, migrate, protect or cancel"}
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                reason: {type: string, description: "Recorded in the history"}
                dry_run: {type: boolean, description: "Change nothing"}
      responses:
        "200": {description: "The dry run was accepted"}
        "202": {description: "Recorded; the body is that of GET /handoff"}
        "404": {description: "No such step"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "No Raft leader, outcome unknown, or another member must be asked"}
  /snapshot:
    get:
      summary: "List snapshots, newest first"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200":
          description: "The snapshots"
          content: {application/json: {schema: {type: array, items: {}}}}
    post:
      summary: "Start a snapshot"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                member: {type: string, description: "The member to copy"}
                recipients: {type: array, items: {}, description: "age public keys"}
                plain: {type: boolean, description: "Do not encrypt"}
      responses:
        "200":
          description: "Started"
          content: {application/json: {schema: {$ref: "#/components/schemas/Snapshot"}}}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /snapshot/{uuid}:
    get:
      summary: "Show one snapshot"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: uuid, in: path, required: true, schema: {type: string}, description: "The snapshot"}
      responses:
        "200":
          description: "The snapshot"
          content: {application/json: {schema: {$ref: "#/components/schemas/Snapshot"}}}
        "404": {description: "No such snapshot"}
  /switchover:
    post:
      summary: "Switch over, waiting up to 20 s"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [leader]
              properties:
                leader: {type: string, description: "The current primary"}
                candidate: {type: string, description: "The new primary"}
                member: {type: string, description: "Alias of candidate"}
                scheduled_at: {type: string, description: "A time with a zone, such as ISO 8601; replaces an existing schedule"}
      responses:
        "200": {description: "Done"}
        "202": {description: "Scheduled"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "422": {description: "Invalid or past time"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
    delete:
      summary: "Cancel the scheduled switchover"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200": {description: "Cancelled"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "404": {description: "None is scheduled"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /site/switchover:
    post:
      summary: "Switch over to the paired site, waiting up to 20 s"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                request_id: {type: string, description: "Repeat it to keep waiting for the same switchover"}
                reason: {type: string, description: "Recorded in the history"}
                dry_run: {type: boolean, description: "Only run the checks"}
      responses:
        "200": {description: "The other site has a primary"}
        "202": {description: "In progress"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "409": {description: "Aborted"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "In doubt, no Raft leader, or outcome unknown"}
    delete:
      summary: "Abort the site switchover or demotion, waiting up to 20 s"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                request_id: {type: string, description: "Abort only this switchover"}
                reason: {type: string, description: "Recorded in the history"}
                dry_run: {type: boolean, description: "Only run the checks"}
      responses:
        "200": {description: "This site accepts writes"}
        "202": {description: "In progress"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "404": {description: "None is in progress"}
        "409": {description: "The other site has taken over"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "In doubt, no Raft leader, or outcome unknown"}
  /failover:
    post:
      summary: "Force a failover, which can lose data; with `leader`, switch over instead"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              anyOf: [{required: [candidate]}, {required: [member]}]
              properties:
                leader: {type: string, description: "The current primary"}
                candidate: {type: string, description: "The new primary"}
                member: {type: string, description: "Alias of candidate"}
      responses:
        "200": {description: "Done"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /restart:
    post:
      summary: "Restart PostgreSQL on this member"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                schedule: {type: string, description: "A time with a zone, such as ISO 8601"}
                role: {type: string, description: "Only in this role"}
                postgres_version: {type: string, description: "Only if older than this version"}
                restart_pending: {type: boolean, description: "Only if a restart is pending"}
                timeout: {type: integer, description: "Seconds; an immediate restart waits 60 by default"}
      responses:
        "200": {description: "Done"}
        "202": {description: "Scheduled"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "409": {description: "Another restart is scheduled"}
        "412": {description: "Not possible in the current state"}
        "422": {description: "Invalid or past time"}
        "500": {description: "Cannot schedule while paused"}
        "503": {description: "Conditions not met, failed, or outcome unknown"}
    delete:
      summary: "Cancel this member's scheduled restart"
      security: [{bearer: []}, {basic: []}]
      responses:
        "200": {description: "Cancelled"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "404": {description: "None is scheduled"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /reload:
    post:
      summary: "Reload this member's PostgreSQL configuration"
      security: [{bearer: []}, {basic: []}]
      responses:
        "202": {description: "Recorded"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /reinitialize:
    post:
      summary: "Re-clone this standby"
      security: [{bearer: []}, {basic: []}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                force: {type: boolean, description: "Abort a clone in progress"}
                from_leader: {type: boolean, description: "Clone from the primary"}
      responses:
        "200": {description: "Started"}
        "400": {description: "Invalid request"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "412": {description: "Not possible in the current state"}
        "503": {description: "Failed, no Raft leader, or outcome unknown"}
  /snapshot/{uuid}.tar:
    get:
      summary: "Download a snapshot"
      security: [{bearer: []}, {basic: []}]
      parameters:
        - {name: uuid, in: path, required: true, schema: {type: string}, description: "The snapshot"}
      responses:
        "200":
          description: "The file"
          content: {application/x-tar: {}}
        "307": {description: "Another member has the file"}
        "401": {description: "Missing or wrong token"}
        "403": {description: "Not allowed"}
        "404": {description: "Unknown or incomplete"}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer}
    basic: {type: http, scheme: basic, description: "Any user name, with the admin token as the password"}
  pathItems:
    HealthCheck:
      get:
        parameters:
          - {name: lag, in: query, schema: {type: string}, description: "Maximum replay lag of a replica, such as 16MB"}
          - {name: replication_state, in: query, schema: {type: string}, description: "Required state of a replica, such as streaming"}
        responses:
          "200":
            description: The check passes
            content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
          "503":
            description: The check fails
            content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
  schemas:
    Status:
      type: object
      properties:
        state: {type: string}
        role: {type: string}
        epoch: {type: integer}
        timeline: {type: integer}
        xlog: {type: object}
        replication: {type: array, items: {}}
        replication_state: {type: string}
        postmaster_start_time: {type: string}
        server_version: {type: integer}
        pause: {type: boolean}
        pending_restart: {type: boolean}
        pending_restart_reason: {type: object}
        scheduled_restart: {type: object}
        cluster_unlocked: {type: boolean}
        dcs_last_seen: {type: integer}
        tags: {type: object}
        database_system_identifier: {type: string}
        patroni: {type: object, description: "`version` of Patroni's API, `scope` and `name`"}
        clusterd: {type: object, description: "`version` of clusterd"}
    Config:
      type: object
      description: "The settings, nested at the dots, and the following keys"
      properties:
        pause: {type: boolean}
        synchronous_mode: {type: boolean}
        synchronous_mode_strict: {type: boolean}
        synchronous_node_count: {type: integer}
        postgresql: {type: object, description: "`parameters`, `pg_hba` and `pg_ident`"}
        derived_from: {type: object, description: "Send it back unchanged with an edited document"}
        warnings: {type: array, items: {type: string}}
    Cluster:
      type: object
      properties:
        members: {type: array, items: {}}
        witnesses: {type: array, items: {}}
        scope: {type: string}
        epoch: {type: integer}
        durability: {type: object}
        pause: {type: boolean}
        scheduled_switchover: {type: object}
    Snapshot:
      type: object
      properties:
        uuid: {type: string}
        status: {type: string}
        reason: {type: string}
        member: {type: string}
        epoch: {type: integer}
        encrypted: {type: boolean}
        members: {type: object}
        bytes: {type: integer}
        sha256: {type: string}
        timeline: {type: integer}
        lsn: {type: string}
