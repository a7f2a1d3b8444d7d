AWSTemplateFormatVersion: "2010-09-09"
Description: >-
  PostgreSQL (RDS) for the sink "history" of Meridian, in two of the zones of the nodes.
  docs/operating/aws.md explains the steps.

Parameters:
  Nodes:
    Description: The name of the stack of region.yaml or eks.yaml in this region
    Type: String
    Default: meridian
  OtherNetwork:
    Description: "The parameter Network of the second region, whose nodes connect, too; empty for none"
    Type: String
    Default: ""
    AllowedPattern: "(10\\.[0-9]{1,3})?"
  EngineVersion:
    Description: The version of PostgreSQL
    Type: String
    Default: "17"
  InstanceClass:
    Description: The size of the database server
    Type: String
    Default: db.m7g.large
  DiskSize:
    Description: Size of the disk at first, GB
    Type: Number
    Default: 100
    MinValue: 20
  DiskSizeMax:
    Description: Size up to which the disk grows by itself, GB
    Type: Number
    Default: 1000
  CaFile:
    Description: >-
      The file in which the nodes have the certificate authorities of RDS. With the Helm chart:
      /run/secrets/files/rds-ca/rds-ca.pem
    Type: String
    Default: /etc/meridian/rds-ca.pem

Conditions:
  HasOtherRegion: !Not [!Equals [!Ref OtherNetwork, ""]]

Resources:
  Access:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: PostgreSQL for Meridian
      VpcId: { Fn::ImportValue: !Sub "${Nodes}-Vpc" }
      SecurityGroupIngress:
        - IpProtocol: tcp
          FromPort: 5432
          ToPort: 5432
          SourceSecurityGroupId: { Fn::ImportValue: !Sub "${Nodes}-SecurityGroup" }
          Description: Nodes of this region
        - !If
          - HasOtherRegion
          - IpProtocol: tcp
            FromPort: 5432
            ToPort: 5432
            CidrIp: !Sub "${OtherNetwork}.0.0/16"
            Description: Nodes of the other region
          - !Ref AWS::NoValue
  Subnets:
    Type: AWS::RDS::DBSubnetGroup
    Properties:
      DBSubnetGroupDescription: Those of the Meridian nodes
      SubnetIds: !Split [",", { Fn::ImportValue: !Sub "${Nodes}-Subnets" }]
  Password:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The password of the database user meridian
      # Letters and digits need no escapes in a URL.
      GenerateSecretString: { PasswordLength: 40, ExcludePunctuation: true }
  Database:
    Type: AWS::RDS::DBInstance
    DeletionPolicy: Snapshot
    UpdateReplacePolicy: Snapshot
    Properties:
      Engine: postgres
      EngineVersion: !Ref EngineVersion
      DBInstanceClass: !Ref InstanceClass
      DBName: meridian
      MasterUsername: meridian
      MasterUserPassword: !Sub "{{resolve:secretsmanager:${Password}}}"
      MultiAZ: true
      PubliclyAccessible: false
      DBSubnetGroupName: !Ref Subnets
      VPCSecurityGroups: [!Ref Access]
      StorageType: gp3
      StorageEncrypted: true
      AllocatedStorage: !Ref DiskSize
      MaxAllocatedStorage: !Ref DiskSizeMax
      BackupRetentionPeriod: 7
      DeletionProtection: true
  Variables:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Name: !Ref AWS::StackName
      Description: The PostgreSQL sink of Meridian, as environment variables
      # Lets the nodes of region.yaml read it.
      Tags: [{ Key: meridian-nodes, Value: !Ref Nodes }]
      SecretString: !Sub |
        MERIDIAN__SINKS__HISTORY__TYPE=timescale
        MERIDIAN__SINKS__HISTORY__URL=postgres://meridian:{{resolve:secretsmanager:${Password}}}@${Database.Endpoint.Address}:${Database.Endpoint.Port}/meridian?sslmode=require
        MERIDIAN__SINKS__HISTORY__CA=${CaFile}

Outputs:
  Address:
    Description: The database server, port 5432
    Value: !GetAtt Database.Endpoint.Address
